//! Runs the simulated masters, and tells the invariants which one leads.

use crate::{
    book::below,
    world::{Place, RESTART, World},
};
use dfs_host::disk::Disk;
use dfs_master::{
    config::Settings,
    daemon::{DaemonError, Services, Stores, start_on},
    leader::Leader,
};
use dfs_meta::{apply::Storage, command::HistoryChange, tables::txn::MemoryTables};
use dfs_proto::service::Retention;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;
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
}

impl Masters {
    pub(crate) fn new(count: usize) -> Masters {
        Masters {
            tables: (0..count).map(|_| Arc::default()).collect(),
            running: RefCell::default(),
            epoch: Cell::default(),
            are_group: Cell::default(),
            has_lost_folder: Cell::default(),
        }
    }

    pub(crate) fn places(&self) -> Vec<Place> {
        (1..=self.tables.len()).map(Place::Master).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        let places = self.places().into_iter();
        places
            .map(|place| format!("memory:{}", place.name()))
            .collect()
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
        let is_whole = group.voters() == (count, count) && group.masters.len() == count;
        (!is_whole).then(|| format!("the masters are {group:?}"))
    }

    /// Whether a master may lose its folder now. A run has one such loss at most.
    pub(crate) fn may_lose_folder(&self) -> bool {
        self.are_group() && !self.has_lost_folder.replace(true)
    }

    pub(crate) fn note_ended(&self, place: Place) {
        self.running.borrow_mut().remove(&place);
    }
}

/// Deletes the files of a stopped master. Its next start clears the tables.
pub(crate) fn empty(disk: &dyn Disk) {
    for folder in ["log/", ""] {
        for name in disk.list(folder.trim_end_matches('/')).unwrap_or_default() {
            let _ = disk.remove(&format!("{folder}{name}"));
        }
        let _ = disk.sync_folder(folder.trim_end_matches('/'));
    }
}

/// Runs a master, restarting it whenever it exits.
pub(crate) async fn live(world: Rc<World>, number: usize) -> turmoil::Result {
    let place = Place::Master(number);
    loop {
        let ended = run(&world, number).await;
        world.masters.note_ended(place);
        tracing::info!(?ended, "the master has ended");
        match ended {
            // No fault sets a log back, so the tables differ.
            Err(error @ DaemonError::Rejoin(_)) => world.book().violated(error.to_string()),
            // A disk failure loses unsynced changes, like a power cut.
            Err(_) => world.cut(place),
            Ok(()) => {}
        }
        sleep(RESTART).await;
    }
}

async fn run(world: &World, number: usize) -> Result<(), DaemonError> {
    let (masters, machine) = (&world.masters, world.machine(Place::Master(number)));
    let mut settings = Settings::local("/".into(), vec![masters.addresses().remove(number - 1)]);
    settings.snapshot_every = SNAPSHOT_EVERY;
    if number > 1 || masters.has_lost_folder.get() {
        settings.join = masters.addresses();
    }
    let stores = Stores {
        disk: Arc::clone(&machine.disk) as _,
        tables: Storage::Memory(Arc::clone(&masters.tables[number - 1])),
    };
    let clock = Arc::new(machine.clock.clone());
    let (running, services) = start_on(settings, stores, clock, CancellationToken::new()).await?;
    masters
        .running
        .borrow_mut()
        .insert(machine.place, Arc::clone(&services));
    // A short retention makes snapshots expire during the storm. A failure ends the master too.
    if let Some(leader) = services.leader() {
        let retain = HistoryChange::Retain(Retention::of(6, 1, 1));
        let _ = leader.snapshots.change_history(retain).await;
    }
    tokio::select! {
        biased;
        ended = running.ended => ended.map_err(|panic| DaemonError::Stopped(panic.to_string()))?,
        () = reopen_at_random(world, machine.place, &services) => unreachable!("it never returns"),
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
