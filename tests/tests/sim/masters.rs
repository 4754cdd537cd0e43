//! Runs the simulated masters and their images, and tells the invariants which one leads.

use crate::{
    book::below,
    world::{Place, RESTART, World},
};
use dfs_host::disk::{Crash, Disk, SimulatedDisk};
use dfs_master::{
    config::Settings,
    daemon::{DaemonError, Services, Stores, start_on},
    leader::Leader,
};
use dfs_meta::{apply::Storage, command::SnapshotChange, tables::txn::MemoryTables};
use dfs_proto::service::{Alarm, Retention};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

/// The interval between snapshots. Shorter than most lives of a master.
const SNAPSHOT_EVERY: Duration = Duration::from_secs(3);
/// The longest interval between two reopenings of a master's Raft.
const REOPEN_MS: usize = 120_000;

/// The masters' tables, and the state of those that run.
pub(crate) struct Masters {
    tables: Vec<Arc<MemoryTables>>,
    running: RefCell<BTreeMap<Place, Arc<Services>>>,
    epoch: Cell<u64>,
    are_group: Cell<bool>,
    has_lost_folder: Cell<bool>,
    /// The masters that were put back from an image, and have not rejoined since.
    set_back: RefCell<BTreeSet<Place>>,
    was_set_back: Cell<bool>,
    clone_tables: Arc<MemoryTables>,
    was_cloned: Cell<bool>,
    /// Whether snapshots have the default retention.
    pub(crate) retains_long: Cell<bool>,
    /// Asks a follower to take the lead with this election timeout.
    pub(crate) usurper: (Cell<Option<(Place, Duration)>>, Notify),
}

impl Masters {
    pub(crate) fn new(count: usize) -> Masters {
        Masters {
            tables: (0..count).map(|_| Arc::default()).collect(),
            running: RefCell::default(),
            epoch: Cell::default(),
            are_group: Cell::default(),
            has_lost_folder: Cell::default(),
            set_back: RefCell::default(),
            was_set_back: Cell::default(),
            clone_tables: Arc::default(),
            usurper: Default::default(),
            was_cloned: Cell::default(),
            retains_long: Cell::default(),
        }
    }

    pub(crate) fn places(&self) -> Vec<Place> {
        (1..=self.tables.len()).map(Place::Master).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.places().into_iter().map(address).collect()
    }

    /// The master that serves the latest epoch.
    pub(crate) fn leading(&self) -> Option<(Place, Arc<Leader>)> {
        let running = self.running.borrow();
        let serving = running
            .iter()
            .filter_map(|(place, one)| Some((*place, one.leader()?)));
        let (place, leader) = serving.max_by_key(|(_, leader)| leader.trust.ids.epoch())?;
        let epoch = leader.trust.ids.epoch();
        self.epoch.set(self.epoch.get().max(epoch));
        (epoch == self.epoch.get()).then_some((place, leader))
    }

    /// The election timeout of a running master.
    pub(crate) fn election_timeout(&self, place: Place) -> Option<Duration> {
        self.running
            .borrow()
            .get(&place)?
            .member
            .host
            .group
            .election_timeout()
    }

    /// A master that has won an election, with its election timeout.
    pub(crate) fn elected(&self) -> Option<(Place, Duration)> {
        let running = self.running.borrow();
        let (place, _) = running
            .iter()
            .find(|(_, one)| one.member.host.group.is_elected())?;
        Some((*place, self.election_timeout(*place)?))
    }

    pub(crate) fn leader(&self) -> Option<Arc<Leader>> {
        Some(self.leading()?.1)
    }

    /// A random master; the leader in most cases.
    pub(crate) fn any(&self) -> Place {
        let leading = self.leading().filter(|_| below(2) == 0);
        leading.map_or_else(
            || Place::Master(1 + below(self.tables.len())),
            |(place, _)| place,
        )
    }

    /// Whether all masters have been seen as voters.
    pub(crate) fn are_group(&self) -> bool {
        let running = self.running.borrow();
        let voters = running
            .values()
            .map(|one| one.member.host.group.membership().voters.len());
        let complete = voters.filter(|voters| *voters == self.tables.len()).count();
        self.are_group
            .set(self.are_group.get() || complete == self.tables.len() && complete > 1);
        self.are_group.get()
    }

    /// Says what keeps the group from its full strength.
    pub(crate) fn wants(&self) -> Option<String> {
        let Some(leader) = self.leader() else {
            return Some("no leader".to_owned());
        };
        let (group, count) = (leader.member.status(), self.tables.len());
        let is_whole = group.keeping_up() == count && group.masters.len() == count;
        (!is_whole).then(|| format!("the masters are {group:?}"))
    }

    /// Whether a master may lose its folder now. A run has one such loss at most.
    pub(crate) fn may_lose_folder(&self) -> bool {
        let is_only_loss = !(self.was_set_back.get() || self.was_cloned()) || self.is_settled();
        self.are_group() && is_only_loss && !self.has_lost_folder.get()
    }

    /// Whether all masters of a group run without a clone, vote, answer each other and have one log.
    pub(crate) fn is_settled(&self) -> bool {
        let (running, count) = (self.running.borrow(), self.tables.len());
        let Some(leader) = self.leader().filter(|_| self.are_group()) else {
            return false;
        };
        let ids: BTreeSet<u32> = running.values().map(|one| one.member.id()).collect();
        let (_, end, _) = leader.host.group.progress();
        let agrees = |one: &Arc<Services>| {
            let state = one.member.state();
            (state.applied, state.synced) == (end, end)
                && state.membership.members.keys().eq(&ids)
                && one.member.status().voters() == (count, count)
        };
        running.keys().eq(&self.places()) && running.values().all(agrees)
    }

    /// A master that serves, whatever its epoch.
    pub(crate) fn serving(&self) -> Option<Place> {
        let running = self.running.borrow();
        running
            .iter()
            .find_map(|(place, one)| one.leader().map(|_| *place))
    }

    /// The alarms of a master, if it runs.
    pub(crate) fn findings(&self, place: Place) -> Vec<Alarm> {
        let running = self.running.borrow();
        running
            .get(&place)
            .map_or(Vec::new(), |one| one.member.findings())
    }

    /// Whether the run has had its one clone.
    pub(crate) fn was_cloned(&self) -> bool {
        self.was_cloned.get()
    }

    /// Whether the clone leads, or a membership names its address.
    pub(crate) fn has_admitted_clone(&self) -> bool {
        let admits = |(place, one): (&Place, &Arc<Services>)| match place {
            Place::Clone => one.leader().is_some(),
            _ => one
                .member
                .host
                .group
                .membership()
                .addresses()
                .contains(&address(Place::Clone)),
        };
        self.was_cloned() && self.running.borrow().iter().any(admits)
    }

    fn tables(&self, place: Place) -> &Arc<MemoryTables> {
        match place {
            Place::Master(number) => &self.tables[number - 1],
            _ => &self.clone_tables,
        }
    }

    pub(crate) fn note_ended(&self, place: Place) {
        self.running.borrow_mut().remove(&place);
    }
}

fn address(place: Place) -> String {
    format!("memory:{}", place.name())
}

/// The disk and the tables of a master.
pub(crate) fn stores(world: &World, place: Place) -> Stores {
    Stores {
        disk: Arc::clone(&world.machine(place).disk) as _,
        tables: Storage::Memory(Arc::clone(world.masters.tables(place))),
    }
}

/// A master's stores at one moment, as in the snapshot of a virtual machine's disk.
pub(crate) struct Image {
    pub(crate) place: Place,
    taken: Duration,
    disk: Arc<SimulatedDisk>,
    tables: MemoryTables,
}

impl Image {
    pub(crate) fn of(world: &World, place: Place) -> Image {
        let tables = MemoryTables::default();
        tables.restore(world.masters.tables(place));
        Image {
            place,
            taken: world.elapsed(),
            disk: world.machine(place).disk.crashed(Crash::Power),
            tables,
        }
    }

    fn copy_to(&self, world: &World, to: Place) {
        tracing::info!(target: "sim", of = ?self.place, taken = ?self.taken, ?to, "image restored");
        world.machine(to).disk.restore(&self.disk);
        world.masters.tables(to).restore(&self.tables);
        world.masters.set_back.borrow_mut().insert(to);
    }

    /// Replaces the stores of the master, which must be stopped.
    pub(crate) fn put_back(&self, world: &World) {
        world.masters.was_set_back.set(true);
        self.copy_to(world, self.place);
    }

    /// Starts the image at another address. A run has one clone at most.
    pub(crate) fn start_clone(&self, world: &Rc<World>, sim: &mut turmoil::Sim<'_>) {
        world.masters.was_cloned.set(true);
        self.copy_to(world, Place::Clone);
        let world = Rc::clone(world);
        sim.host(Place::Clone.name(), move || {
            live(Rc::clone(&world), Place::Clone)
        });
    }
}

/// Deletes the files of a stopped master. Its next start clears the tables.
pub(crate) fn empty(world: &World, place: Place) {
    tracing::info!(target: "sim", ?place, "folder lost");
    world.masters.has_lost_folder.set(true);
    let disk = &world.machine(place).disk;
    disk.clear_faults();
    for folder in ["log/", ""] {
        for name in disk.list(folder.trim_end_matches('/')).unwrap_or_default() {
            let _ = disk.remove(&format!("{folder}{name}"));
        }
        let _ = disk.sync_folder(folder.trim_end_matches('/'));
    }
}

/// Like [`empty`], and clears the tables at once.
pub(crate) fn wipe(world: &World, place: Place) {
    empty(world, place);
    world
        .masters
        .tables(place)
        .restore(&MemoryTables::default());
}

/// Runs a master, restarting it whenever it exits.
pub(crate) async fn live(world: Rc<World>, place: Place) -> turmoil::Result {
    loop {
        let ended = run(&world, place).await;
        world.masters.note_ended(place);
        tracing::info!(?ended, "the master has ended");
        match ended {
            // An image excuses one rejoin, unless its reason is that the tables differ.
            Err(DaemonError::Rejoin(why))
                if !why.contains("differ")
                    && world.masters.set_back.borrow_mut().remove(&place) => {}
            Err(_) if place == Place::Clone => {}
            Err(error @ DaemonError::Rejoin(_)) => world.book().violated(error.to_string()),
            // A disk failure loses unsynced changes, like a power cut.
            Err(_) => world.cut(place),
            Ok(()) => {}
        }
        sleep(RESTART).await;
    }
}

async fn run(world: &World, place: Place) -> Result<(), DaemonError> {
    let (masters, machine) = (&world.masters, world.machine(place));
    let mut settings = Settings::local("/".into(), vec![address(place)]);
    // Each snapshot would replay the block of a silent database, before any reader needs that.
    if !world.has_database {
        settings.snapshot_every = SNAPSHOT_EVERY;
    }
    if place != Place::Master(1) || masters.has_lost_folder.get() {
        settings.join = masters.addresses();
    }
    let stores = stores(world, place);
    let clock = Arc::new(machine.clock.clone());
    let (running, services) = start_on(settings, stores, clock, CancellationToken::new()).await?;
    masters
        .running
        .borrow_mut()
        .insert(machine.place, Arc::clone(&services));
    // A short retention makes snapshots expire during the storm. A failure ends the master too.
    if let Some(leader) = services.leader().filter(|_| !masters.retains_long.get()) {
        let retain = SnapshotChange::Retain(Retention::of(6, 1, 1));
        let _ = leader.snapshots.change_snapshots(retain).await;
    }
    tokio::select! {
        biased;
        ended = running.ended => ended.map_err(|panic| DaemonError::Stopped(panic.to_string()))?,
        () = reopen_at_random(world, machine.place, &services) => unreachable!("it never returns"),
        () = usurp(world, place, &services) => unreachable!("it never returns"),
    }
}

/// Serves [`Masters::usurper`]. A follower soon shortens its timeout again, unless it leads by then.
async fn usurp(world: &World, place: Place, services: &Services) {
    let (wanted, signal) = &world.masters.usurper;
    loop {
        signal.notified().await;
        if let Some((_, timeout)) = wanted.get().filter(|(one, _)| *one == place)
            && let Some(leader) = world.masters.leader()
            && services
                .member
                .host
                .group
                .set_election_timeout(timeout)
                .await
                .is_ok()
        {
            // A reopened Raft ignores a handover until the leader's next heartbeat.
            sleep(Duration::from_millis(110)).await;
            leader.trust.term.resign(services.member.id());
        }
    }
}

async fn reopen_at_random(world: &World, place: Place, services: &Services) {
    loop {
        sleep(Duration::from_millis(below(REOPEN_MS) as u64)).await;
        if !world.is_over() {
            world.trouble(place);
            let reopened = services.member.host.group.reopen().await;
            tracing::info!(target: "sim", ?place, ?reopened, "Raft reopened");
        }
    }
}
