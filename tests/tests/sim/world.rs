//! The simulated cluster's machines, and the state that outlives their processes: disks, clocks and
//! oracles.

use crate::{
    book::{Book, below},
    commits::Commits,
    invariants::registers::Registers,
    machine::{self, EPOCH},
    masters::Masters,
    names::Names,
    progress::Progress,
    shared::Model,
    tenants::Tenancy,
};
use dfs_client::{
    CacheHolder, Dfs, Error, HandoverError, Journal, NoCache, OpenFile, Resumed, Settings,
    Successor,
};
use dfs_host::{
    clock::Clock,
    disk::{Crash, Disk, SimulatedDisk},
};
use dfs_minion::daemon::DataDisk;
use dfs_proto::time::Timestamp;
use std::{
    cell::{Cell, RefCell, RefMut},
    collections::BTreeMap,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The capacity of each disk.
pub(crate) const DISK_BYTES: u64 = 8 << 30;
/// The restart delay of an exited daemon, modelling its systemd unit.
pub(crate) const RESTART: Duration = Duration::from_secs(1);

/// The folder of saved changes on a client's disk.
const UNSENT: &str = "unsent";

/// The workload and the faults of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Each client works mostly in its own directory, under all faults.
    Separate,
    /// The clients work in one tree.
    Shared,
    /// The clients take one volume from each other, under the faults of `Shared`.
    Volume,
    /// Like `Separate`, with larger transfers. The clients' links are slow, and nothing fails.
    Slow,
    /// One client commits as fast as it can, and each fault strikes amid a commit.
    Commits,
}

/// Identifies a machine by its role.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub(crate) enum Place {
    /// A master's machine, numbered from 1.
    Master(usize),
    /// A minion's machine, numbered from 1.
    Minion(usize),
    /// A client's machine, numbered from 1.
    Client(usize),
    /// The copy of a master's machine, at another address.
    Clone,
}

impl Place {
    /// Returns the host name.
    pub(crate) fn name(self) -> String {
        match self {
            Place::Master(number) => format!("master-{number}"),
            Place::Minion(number) => format!("minion-{number}"),
            Place::Client(number) => format!("client-{number}"),
            Place::Clone => "clone".to_owned(),
        }
    }
}

/// One machine's clock: the simulated time, with a wall clock that can be skewed.
#[derive(Debug, Clone, Default)]
pub(crate) struct MachineClock {
    off_ms: Arc<AtomicI64>,
    skipped: Arc<parking_lot::Mutex<Duration>>,
    /// The time at which the clock stands still.
    stopped: Arc<parking_lot::Mutex<Option<Duration>>>,
}

impl MachineClock {
    /// Stops the clock, or lets it jump to the present.
    pub(crate) fn stop(&self, stops: bool) {
        *self.stopped.lock() = stops.then(|| self.monotonic());
    }

    /// Lets time pass at once.
    pub(crate) fn skip(&self, time: Duration) {
        *self.skipped.lock() += time;
    }

    /// Sets the wall clock's offset.
    pub(crate) fn step(&self, by_ms: i64) {
        self.off_ms.store(by_ms, Ordering::Relaxed);
    }
}

impl Clock for MachineClock {
    fn monotonic(&self) -> Duration {
        let running = || {
            EPOCH + *self.skipped.lock() + turmoil::sim_elapsed().unwrap_or_else(machine::elapsed)
        };
        self.stopped.lock().unwrap_or_else(running)
    }

    fn wall(&self) -> Timestamp {
        let now = i128::try_from(self.monotonic().as_nanos()).expect("near its beginning");
        Timestamp::from_nanos(now + i128::from(self.off_ms.load(Ordering::Relaxed)) * 1_000_000)
    }
}

/// A machine's state that survives its process.
pub(crate) struct Machine {
    /// The machine's identity.
    pub(crate) place: Place,
    /// Its disk.
    pub(crate) disk: Arc<SimulatedDisk>,
    /// A minion's further disks, whose class is slow.
    hard_disks: Vec<Arc<SimulatedDisk>>,
    /// Its clock.
    pub(crate) clock: MachineClock,
}

impl Machine {
    fn new(place: Place) -> Machine {
        let disk = || SimulatedDisk::new(machine::roll(), DISK_BYTES);
        let more = if matches!(place, Place::Minion(_)) {
            2
        } else {
            0
        };
        let hard_disks = Vec::from_iter((0..more).map(|_| disk()));
        for disk in &hard_disks {
            dfs_host::disk::replace(&**disk, "class", "class.new", &[b"slow"]).expect("is empty");
        }
        Machine {
            place,
            disk: disk(),
            hard_disks,
            clock: MachineClock::default(),
        }
    }

    /// All its disks.
    pub(crate) fn disks(&self) -> impl Iterator<Item = &Arc<SimulatedDisk>> {
        [&self.disk].into_iter().chain(&self.hard_disks)
    }

    /// One of its disks, at random.
    pub(crate) fn any_disk(&self) -> &SimulatedDisk {
        let number = below(self.disks().count());
        self.disks().nth(number).expect("below their number")
    }

    /// The names in the block folders of its readable disks.
    pub(crate) fn block_files(&self) -> Vec<String> {
        self.disks()
            .flat_map(|disk| disk.list("blocks").unwrap_or_default())
            .collect()
    }
}

/// The cluster's state that survives all processes.
pub(crate) struct World {
    /// The journal of each client whose next process may continue its session.
    pub(crate) journals: RefCell<BTreeMap<usize, Journal>>,
    /// The machines, in order: masters, minions, clients.
    pub(crate) machines: Vec<Machine>,
    clone: Machine,
    /// The workload of the progress check.
    pub(crate) progress: Progress,
    /// Whether the run has long outages instead of crashes.
    pub(crate) has_outages: bool,
    /// Whether the clients work in one tree, with its own faults and oracles.
    pub(crate) is_shared: bool,
    /// Whether slow links are the only fault, so that no call may fail.
    pub(crate) is_slow: bool,
    shared: RefCell<Model>,
    /// Whether the shared tree is a volume.
    pub(crate) has_volume: bool,
    tenancy: RefCell<Tenancy>,
    /// Whether the clients run the database of [`Kind::Commits`].
    pub(crate) has_database: bool,
    /// The oracle of that database.
    pub(crate) commits: Commits,
    /// The masters.
    pub(crate) masters: Masters,
    book: RefCell<Book>,
    names: Vec<RefCell<Names>>,
    registers: RefCell<Registers>,
    troubles: RefCell<BTreeMap<Place, Duration>>,
    elapsed: Cell<Duration>,
    awaited: Cell<bool>,
    promised: Cell<bool>,
    unsent: Cell<Option<Place>>,
    over: Cell<bool>,
    done: Cell<usize>,
}

impl World {
    /// Creates the machines with empty disks.
    pub(crate) fn new(masters: usize, minions: usize, kind: Kind) -> Rc<World> {
        let is_shared = matches!(kind, Kind::Shared | Kind::Volume);
        let clients = if is_shared { 3 } else { 2 };
        let places = (1..=masters)
            .map(Place::Master)
            .chain((1..=minions).map(Place::Minion))
            // One extra client is the final verifier.
            .chain((1..=clients + 1).map(Place::Client));
        let machine = Machine::new;
        Rc::new(World {
            journals: RefCell::default(),
            machines: places.map(machine).collect(),
            clone: machine(Place::Clone),
            progress: Progress::default(),
            has_outages: kind == Kind::Separate && below(4) == 0,
            is_slow: kind == Kind::Slow,
            is_shared,
            shared: RefCell::default(),
            has_volume: kind == Kind::Volume,
            tenancy: RefCell::default(),
            has_database: kind == Kind::Commits,
            commits: Commits::default(),
            masters: Masters::new(masters),
            book: RefCell::default(),
            names: (0..clients).map(|_| RefCell::default()).collect(),
            registers: RefCell::default(),
            troubles: RefCell::default(),
            elapsed: Cell::default(),
            awaited: Cell::default(),
            promised: Cell::default(),
            unsent: Cell::default(),
            over: Cell::default(),
            done: Cell::default(),
        })
    }

    /// The oracle for file data.
    pub(crate) fn book(&self) -> RefMut<'_, Book> {
        self.book.borrow_mut()
    }

    /// The oracle for one client's names.
    pub(crate) fn names(&self, client: usize) -> RefMut<'_, Names> {
        self.names[client - 1].borrow_mut()
    }

    /// The histories of the shared files.
    pub(crate) fn registers(&self) -> RefMut<'_, Registers> {
        self.registers.borrow_mut()
    }

    /// The oracles of the shared tree.
    pub(crate) fn shared(&self) -> RefMut<'_, Model> {
        self.shared.borrow_mut()
    }

    /// The oracle of the volume.
    pub(crate) fn tenancy(&self) -> RefMut<'_, Tenancy> {
        self.tenancy.borrow_mut()
    }

    /// Whether a power cut or another client may have caused a client's work to be set aside.
    pub(crate) fn is_disturbed(&self, client: usize) -> bool {
        let names = self.names(client);
        let has_intruder = names.trees.iter().any(|tree| tree.taken.is_some());
        has_intruder || names.contested_writes > 0 || self.book().cuts > 0
    }

    /// Records a machine's power cut, which may lose unsynced data.
    pub(crate) fn cut(&self, place: Place) {
        // A group acknowledges only what a majority has synced.
        if matches!(place, Place::Master(_)) && self.masters.are_group() {
            return;
        }
        self.book().cut();
        // Data held only by one client was never visible to other clients.
        if !matches!(place, Place::Client(_)) {
            self.shared().doubt();
            let checked = self.registers().cut(self.elapsed());
            if let Err(wrong) = checked {
                self.book().violated(wrong);
            }
        }
    }

    /// The number of minions.
    pub(crate) fn minions(&self) -> usize {
        self.machines
            .iter()
            .filter(|one| matches!(one.place, Place::Minion(_)))
            .count()
    }

    /// The number of workload clients.
    pub(crate) fn clients(&self) -> usize {
        self.names.len()
    }

    /// Advances the simulated time.
    pub(crate) fn set_elapsed(&self, elapsed: Duration) {
        machine::set_elapsed(elapsed);
        self.elapsed.set(elapsed);
    }

    /// The simulated time since the start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.elapsed.get()
    }

    /// Records that a fault started or ended on a machine.
    pub(crate) fn trouble(&self, place: Place) {
        self.trouble_for(place, Duration::ZERO);
    }

    /// Records a fault that lasts for `length` from now.
    pub(crate) fn trouble_for(&self, place: Place, length: Duration) {
        let mut troubles = self.troubles.borrow_mut();
        let last = troubles.entry(place).or_default();
        *last = (*last).max(self.elapsed() + length);
    }

    /// The time since a fault last started or ended on a machine; zero during an outage.
    pub(crate) fn calm(&self, place: Place) -> Duration {
        let last = self.troubles.borrow().get(&place).copied();
        self.elapsed().saturating_sub(last.unwrap_or_default())
    }

    /// Arms `was_promised` for the next acknowledged sync.
    pub(crate) fn await_promise(&self) {
        self.awaited.set(true);
    }

    /// Whether the next acknowledged sync causes a power cut.
    pub(crate) fn awaits_promise(&self) -> bool {
        self.awaited.get()
    }

    /// Records an acknowledged sync.
    pub(crate) fn promise(&self) {
        self.promised
            .set(self.awaited.take() || self.promised.get());
    }

    /// Whether the awaited sync has just been acknowledged.
    pub(crate) fn was_promised(&self) -> bool {
        self.promised.take()
    }

    /// Records that a client has acknowledged a change that is probably unsent.
    pub(crate) fn note_unsent(&self, client: Place) {
        self.unsent.set(Some(client));
    }

    /// The client that has just acknowledged such a change.
    pub(crate) fn take_unsent(&self) -> Option<Place> {
        self.unsent.take()
    }

    /// Asks the clients to stop.
    pub(crate) fn end(&self) {
        self.over.set(true);
    }

    /// Whether the clients were asked to stop.
    pub(crate) fn is_over(&self) -> bool {
        self.over.get()
    }

    /// Records that a client has finished.
    pub(crate) fn client_is_done(&self) {
        self.done.set(self.done.get() + 1);
    }

    /// Whether all clients have finished.
    pub(crate) fn clients_are_done(&self) -> bool {
        self.done.get() == self.clients()
    }

    /// The machines that faults can strike: all but the final verifier and the clone.
    pub(crate) fn places(&self) -> Vec<Place> {
        let struck = &self.machines[..self.machines.len() - 1];
        struck.iter().map(|machine| machine.place).collect()
    }

    /// Returns the machine at `place`.
    pub(crate) fn machine(&self, place: Place) -> &Machine {
        let mut all = self.machines.iter().chain([&self.clone]);
        let found = all.find(|machine| machine.place == place);
        found.expect("a machine of this world")
    }

    /// Applies a crash to a machine's disk. Its process must be dead already.
    pub(crate) fn crash(&self, place: Place, how: Crash) {
        self.machine(place).disks().for_each(|disk| disk.crash(how));
        self.masters.note_ended(place);
    }

    /// Runs a minion, restarting it whenever it exits.
    pub(crate) async fn minion(self: Rc<World>, number: usize) -> turmoil::Result {
        loop {
            let ended = self.run_minion(number).await;
            tracing::info!(?ended, number, "the minion has ended");
            tokio::time::sleep(RESTART).await;
        }
    }

    async fn run_minion(&self, number: usize) -> Result<(), String> {
        let machine = self.machine(Place::Minion(number));
        // A minion learns the other masters.
        let master = self.masters.addresses()[..1].to_vec();
        let mut settings = dfs_minion::settings::Settings::local(Vec::new(), master);
        settings.listen = format!("memory:{}", machine.place.name());
        settings.host = Some(format!("host-{number}"));
        // A crash between the first registration and the marker leaves a known disk empty.
        settings.accept_new_disks = true;
        // The reserve counts as used, so these minions move each sealed block to a hard disk.
        settings.reserve = number
            .is_multiple_of(2)
            .then_some(dfs_minion::settings::Reserve::Bytes(DISK_BYTES / 10 * 8));
        let disks = Vec::from_iter(machine.disks().enumerate().map(|(index, disk)| DataDisk {
            path: format!("disk {index} of {}", machine.place.name()),
            disk: Arc::clone(disk) as _,
        }));
        let (clock, life) = (Arc::new(machine.clock.clone()), CancellationToken::new());
        let seed = machine::roll();
        let started = dfs_minion::daemon::start_on_disks(settings, disks, clock, seed, life);
        let running = started.await.map_err(|error| error.to_string())?;
        let ended = running.ended.await.map_err(|error| error.to_string())?;
        ended.map_err(|error| error.to_string())
    }

    /// Continues a client's session or opens a new one, retrying until it succeeds.
    pub(crate) async fn connect(&self, number: usize) -> Dfs {
        self.connect_for(number, Arc::new(NoCache)).await.0
    }

    /// Like [`World::connect`], with a cache holder. Also returns the inherited handles and labels.
    pub(crate) async fn connect_for(
        &self,
        number: usize,
        holder: Arc<dyn CacheHolder>,
    ) -> (Dfs, Vec<(Arc<OpenFile>, u32)>) {
        let (dfs, handles) = match self.resume(number, &holder).await {
            Some(resumed) => {
                if !resumed.lost.is_empty() {
                    // No simulated write is too large for the journal.
                    let wrong = format!(
                        "rule B: a crash of client-{number} lost bytes of {:?}",
                        resumed.lost
                    );
                    self.book().violated_late(wrong);
                }
                for (file, label) in &resumed.handles {
                    file.record(*label);
                }
                resumed.dfs.journal().commit();
                drop(resumed.detached);
                (resumed.dfs, resumed.handles)
            }
            None => (self.open_session(number, &holder).await, Vec::new()),
        };
        let disk: Arc<dyn Disk> = self.machine(Place::Client(number)).disk.clone();
        dfs.save_unsent_on(disk, UNSENT.into()).await;
        (dfs, handles)
    }

    fn client_settings(&self, number: usize) -> (Settings, Arc<MachineClock>) {
        let machine = self.machine(Place::Client(number));
        let mut settings = Settings {
            master: self.masters.addresses(),
            host: machine.place.name(),
            purpose: machine.place.name(),
            ..Settings::default()
        };
        if !self.is_slow {
            settings.operation_timeout = Duration::from_secs(20);
        }
        (settings, Arc::new(machine.clock.clone()))
    }

    /// Continues from the client's journal, if it has one. After a timeout, another successor tries.
    async fn resume(&self, number: usize, holder: &Arc<dyn CacheHolder>) -> Option<Resumed> {
        loop {
            let left = self.journals.borrow_mut().remove(&number)?;
            left.freeze();
            let journal = Journal::open(left.file()?.try_clone().ok()?).expect("is a journal");
            self.journals.borrow_mut().insert(number, journal.clone());
            let (settings, clock) = self.client_settings(number);
            let successor =
                Successor::new(settings, clock, holder.clone(), Default::default(), journal);
            let resumed = successor.expect("has addresses").resume(None).await;
            self.book()
                .note(&format!("client-{number} succession"), resumed.is_ok());
            match resumed {
                Ok(resumed) => {
                    if resumed.has_new_session {
                        self.shared().lose_session(number);
                    }
                    return Some(resumed);
                }
                Err(HandoverError::Cluster(Error::TimedOut { .. })) => {
                    tokio::time::sleep(RESTART).await
                }
                Err(error) => {
                    let wrong = format!(
                        "rule B: client-{number} cannot continue from its journal: {error}"
                    );
                    self.book().violated_late(wrong);
                    self.journals.borrow_mut().remove(&number);
                }
            }
        }
    }

    async fn open_session(&self, number: usize, holder: &Arc<dyn CacheHolder>) -> Dfs {
        loop {
            let journal = Journal::create().expect("has memory");
            let (settings, clock) = self.client_settings(number);
            let connected = Dfs::connect_with_journal(
                settings,
                clock,
                holder.clone(),
                Default::default(),
                journal.clone(),
            );
            match connected.await {
                Ok(dfs) => {
                    self.journals.borrow_mut().insert(number, journal);
                    return dfs;
                }
                Err(error) => tracing::info!(%error, number, "no session"),
            }
            tokio::time::sleep(RESTART).await;
        }
    }
}
