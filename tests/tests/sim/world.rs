//! The simulated cluster's machines, and the state that outlives their processes: disks, clocks and
//! oracles.

use crate::{
    book::{Book, below},
    invariants::registers::Registers,
    machine::{self, EPOCH},
    masters::Masters,
    names::Names,
};
use dfs_client::{Dfs, Journal, NoCache, Successor};
use dfs_host::{
    clock::Clock,
    disk::{Crash, SimulatedDisk},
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

/// Identifies a machine by its role.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub(crate) enum Place {
    /// A master's machine, numbered from 1.
    Master(usize),
    /// A minion's machine, numbered from 1.
    Minion(usize),
    /// A client's machine, numbered from 1.
    Client(usize),
}

impl Place {
    /// Returns the host name.
    pub(crate) fn name(self) -> String {
        match self {
            Place::Master(number) => format!("master-{number}"),
            Place::Minion(number) => format!("minion-{number}"),
            Place::Client(number) => format!("client-{number}"),
        }
    }
}

/// One machine's clock: the simulated time, with a wall clock that can be skewed.
#[derive(Debug, Clone, Default)]
pub(crate) struct MachineClock {
    off_ms: Arc<AtomicI64>,
}

impl MachineClock {
    /// Sets the wall clock's offset.
    pub(crate) fn step(&self, by_ms: i64) {
        self.off_ms.store(by_ms, Ordering::Relaxed);
    }
}

impl Clock for MachineClock {
    fn monotonic(&self) -> Duration {
        EPOCH + turmoil::sim_elapsed().unwrap_or_default()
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
    /// Its clock.
    pub(crate) clock: MachineClock,
}

/// The cluster's state that survives all processes.
pub(crate) struct World {
    /// The journal of each client whose next process may continue its session.
    pub(crate) journals: RefCell<BTreeMap<usize, Journal>>,
    /// The machines, in order: masters, minions, clients.
    pub(crate) machines: Vec<Machine>,
    /// Whether the run has long outages instead of crashes.
    pub(crate) has_outages: bool,
    /// The masters.
    pub(crate) masters: Masters,
    book: RefCell<Book>,
    names: Vec<RefCell<Names>>,
    registers: RefCell<Registers>,
    troubles: RefCell<BTreeMap<Place, Duration>>,
    elapsed: Cell<Duration>,
    awaited: Cell<bool>,
    promised: Cell<bool>,
    closed: Cell<Option<Place>>,
    over: Cell<bool>,
    done: Cell<usize>,
}

impl World {
    /// Creates the machines with empty disks.
    pub(crate) fn new(masters: usize, minions: usize, clients: usize) -> Rc<World> {
        let places = (1..=masters)
            .map(Place::Master)
            .chain((1..=minions).map(Place::Minion))
            // One extra client is the final verifier.
            .chain((1..=clients + 1).map(Place::Client));
        let machine = |place| Machine {
            place,
            disk: SimulatedDisk::new(machine::roll(), DISK_BYTES),
            clock: MachineClock::default(),
        };
        Rc::new(World {
            journals: RefCell::default(),
            machines: places.map(machine).collect(),
            has_outages: below(4) == 0,
            masters: Masters::new(masters),
            book: RefCell::default(),
            names: (0..clients).map(|_| RefCell::default()).collect(),
            registers: RefCell::default(),
            troubles: RefCell::default(),
            elapsed: Cell::default(),
            awaited: Cell::default(),
            promised: Cell::default(),
            closed: Cell::default(),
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

    /// Records a machine's power cut, which may lose unsynced data.
    pub(crate) fn cut(&self, place: Place) {
        // A group acknowledges only what a majority has synced.
        if matches!(place, Place::Master(_)) && self.masters.are_group() {
            return;
        }
        self.book().cut();
        // Data held only by one client was never visible to other clients.
        if !matches!(place, Place::Client(_)) {
            let checked = self.registers().cut(self.elapsed());
            if let Err(wrong) = checked {
                self.book().violated(wrong);
            }
        }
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

    /// Records an acknowledged sync.
    pub(crate) fn promise(&self) {
        self.promised
            .set(self.awaited.take() || self.promised.get());
    }

    /// Whether the awaited sync has just been acknowledged.
    pub(crate) fn was_promised(&self) -> bool {
        self.promised.take()
    }

    /// Records that a client has closed a file in a tree.
    pub(crate) fn note_closed(&self, client: Place) {
        self.closed.set(Some(client));
    }

    /// The client that has just closed a file in a tree, and probably has deferred changes.
    pub(crate) fn take_closed(&self) -> Option<Place> {
        self.closed.take()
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

    /// Returns the machine at `place`.
    pub(crate) fn machine(&self, place: Place) -> &Machine {
        let found = self.machines.iter().find(|machine| machine.place == place);
        found.expect("a machine of this world")
    }

    /// Applies a crash to a machine's disk. Its process must be dead already.
    pub(crate) fn crash(&self, place: Place, how: Crash) {
        self.machine(place).disk.crash(how);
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
        let disks = vec![DataDisk {
            path: format!("the disk of {}", machine.place.name()),
            disk: Arc::clone(&machine.disk) as _,
        }];
        let (clock, life) = (Arc::new(machine.clock.clone()), CancellationToken::new());
        let seed = machine::roll();
        let started = dfs_minion::daemon::start_on_disks(settings, disks, clock, seed, life);
        let running = started.await.map_err(|error| error.to_string())?;
        let ended = running.ended.await.map_err(|error| error.to_string())?;
        ended.map_err(|error| error.to_string())
    }

    /// Continues a client's session or opens a new one, retrying until it succeeds.
    pub(crate) async fn connect(&self, number: usize) -> Dfs {
        let machine = self.machine(Place::Client(number));
        let settings = dfs_client::Settings {
            master: self.masters.addresses(),
            host: machine.place.name(),
            purpose: machine.place.name(),
            operation_timeout: Duration::from_secs(20),
            ..dfs_client::Settings::default()
        };
        let clock = Arc::new(machine.clock.clone());
        let left = self.journals.borrow_mut().remove(&number);
        if let Some(file) = left.and_then(|journal| journal.file()?.try_clone().ok()) {
            let journal = Journal::open(file).expect("is a journal");
            self.journals.borrow_mut().insert(number, journal.clone());
            let successor = Successor::new(
                settings.clone(),
                clock.clone(),
                Arc::new(NoCache),
                Default::default(),
                journal.clone(),
            );
            let resumed = successor.expect("has addresses").resume(None).await;
            self.book().note("succession", resumed.is_ok());
            if let Ok(resumed) = resumed {
                journal.commit();
                return resumed.dfs;
            }
        }
        loop {
            let journal = Journal::create().expect("has memory");
            self.journals.borrow_mut().insert(number, journal.clone());
            match Dfs::connect_with_journal(
                settings.clone(),
                clock.clone(),
                Arc::new(NoCache),
                Default::default(),
                journal,
            )
            .await
            {
                Ok(dfs) => return dfs,
                Err(error) => tracing::info!(%error, number, "no session"),
            }
            tokio::time::sleep(RESTART).await;
        }
    }
}
