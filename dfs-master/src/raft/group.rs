//! The facade of one member's log and tables, and the life of its Raft instances.
//!
//! To *reopen*, a member shuts down its instance, syncs the log, and starts a new one as a follower.
//! That is how a leader resigns (G4), timeouts change (G9) and an image is installed (G2).

use super::{
    fault::{GroupError, LogError, stopped},
    image::Arriving,
    journal::{Job, Journal},
    log::Log,
    machine::Tables,
    network::Network,
    peers::Peers,
    shared::{Applied, Shared},
    store::Store,
    types::{TypeConfig, known, membership_of},
};
use crate::{config::SyncMode, earlier, metrics::Metrics};
use dfs_host::{
    disk::{self, Disk},
    threads,
};
use dfs_meta::{
    apply::{Incoming, Machine, Rewriter},
    reader::Reader,
};
use dfs_proto::{
    id::FilesystemId,
    log::record::{Place, Vote},
    service::Membership,
    time::Timestamp,
};
use futures::FutureExt;
use openraft::{Config, SnapshotPolicy, async_runtime::WatchReceiver, impls::BasicNode};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The shortest election timeout. A follower campaigns after 2.5 to 3 times this much silence.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(400);

pub(super) type Raft = openraft::Raft<TypeConfig, Tables>;

/// The way in which a log begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The log exists.
    Existing,
    /// A new log of a new file system, with this master as its voter.
    Founded,
    /// A new log that a leader will fill.
    Joining,
}

/// The parameters for opening a group.
pub struct Opening {
    /// The disk with the log.
    pub disk: Arc<dyn Disk>,
    /// The tables.
    pub machine: Machine,
    /// The file system.
    pub filesystem: FilesystemId,
    /// Whether to create a new log. The folder must then not contain one.
    pub origin: Origin,
    /// Whether other masters may ever have received entries of this log.
    pub is_shared: bool,
    /// This member's id, and the other masters.
    pub peers: Peers,
    /// When the log is synced.
    pub sync: SyncMode,
    /// Bytes of a log segment.
    pub segment_bytes: u32,
    /// Bytes of the reserve. It scales the space that transfers and rewrites leave free.
    pub reserve: u64,
    /// Counters.
    pub metrics: Arc<Metrics>,
}

/// One Raft instance.
#[derive(Clone)]
pub(super) struct Instance {
    pub(super) raft: Raft,
    pub(super) election_timeout: Duration,
    closed: CancellationToken,
    applier_ended: CancellationToken,
}

/// The Raft group, as seen by one member.
pub struct Group {
    /// This member's id, and the other masters.
    pub peers: Arc<Peers>,
    /// Cancelled when the leader shows that this member has lost acknowledged entries (M8).
    pub set_back: CancellationToken,
    /// Cancelled when this member should delete its stores to make room for an image.
    pub lacks_room: CancellationToken,
    /// Whether this member's disk has no room for a further segment of the log.
    pub is_choked: AtomicBool,
    /// The bytes by which each follower's rows can grow, while this member leads.
    pub rooms: Mutex<BTreeMap<u32, u64>>,
    /// The end of the last trial of the voters' disks. Held during one.
    pub tried: tokio::sync::Mutex<Option<Duration>>,
    /// The time of the last message from a leader.
    pub followed_at: Mutex<Option<Duration>>,
    pub(super) shared: Arc<Shared>,
    pub(super) disk: Arc<dyn Disk>,
    /// Four times the free space at which the master turns read-only.
    pub(super) reserve: u64,
    pub(super) segment_bytes: u32,
    /// The free bytes that the last append from a leader needed.
    pub(super) needed: AtomicU64,
    pub(super) rewriter: Rewriter,
    /// The time of the start.
    pub(super) opened: Duration,
    /// The bytes of the log before the last purge.
    pub(super) log_bytes: AtomicU64,
    /// `None` during a reopening, and after the stop.
    pub(super) instance: watch::Sender<Option<Instance>>,
    /// The last membership in the log of the previous instance.
    logged: Mutex<Membership>,
    pub(super) arriving: tokio::sync::Mutex<Option<Arriving>>,
    /// Held while the instance changes. Holds the election timeout of the next one.
    reopening: tokio::sync::Mutex<Duration>,
    is_shared: AtomicBool,
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn open_log(opening: &Opening) -> Result<Log, GroupError> {
    let (disk, filesystem) = (Arc::clone(&opening.disk), opening.filesystem);
    let mut log = match opening.origin {
        Origin::Existing => Log::open(disk, filesystem, opening.segment_bytes)?,
        Origin::Founded | Origin::Joining => Log::create(disk, filesystem, opening.segment_bytes)?,
    };
    if opening.origin == Origin::Joining {
        log.prepare_votes()?;
    }
    if opening.is_shared {
        if log.votes.is_none() {
            return Err(LogError::damaged("log/vote", 0, "the file is missing").into());
        }
        if log
            .purged()
            .is_some_and(|purged| purged.index > opening.machine.applied_index())
        {
            return Err(LogError::damaged("tables", 0, "they are older than the log").into());
        }
        if let Some((applied, _)) = known(&opening.machine.position()).map_err(stopped)? {
            log.align(applied)?;
        }
        disk::remove_if_there(&*opening.disk, earlier::PARTIAL_IMAGE).map_err(stopped)?;
    }
    Ok(log)
}

impl Group {
    /// Opens the log and starts Raft. A lone voter then elects itself.
    pub async fn open(opening: Opening) -> Result<Group, GroupError> {
        let log = open_log(&opening)?;
        let commands = match opening.is_shared {
            // The log may end with entries that are never committed.
            true => opening.machine.applied_index(),
            false => log.last_commands(),
        };
        // A lone master with a full disk has led without saving its vote.
        let applied = known(&opening.machine.position()).map_err(stopped)?;
        let led = log
            .last()
            .max(applied.map(|(at, _)| at))
            .filter(|at| !opening.is_shared && at.term > 0);
        let vote = log.vote().max(led.map(|Place { term, node, .. }| Vote {
            term,
            node,
            committed: true,
        }));
        let rewriter = opening.machine.rewriter();
        let shared = Shared {
            peers: Arc::new(opening.peers),
            vote: Mutex::new(vote),
            journal: Journal::start(log, Arc::clone(&opening.metrics)).map_err(stopped)?,
            reader: opening.machine.reader(),
            machine: Mutex::new(opening.machine),
            recent: Mutex::default(),
            applied: Mutex::new(Applied {
                commands: (commands, Timestamp::default()),
                ..Applied::default()
            }),
            membership: watch::Sender::default(),
            syncs_first: opening.is_shared.into(),
            sync: opening.sync,
            metrics: opening.metrics,
        };
        let group = Group {
            peers: Arc::clone(&shared.peers),
            is_choked: false.into(),
            rooms: Mutex::default(),
            tried: Default::default(),
            followed_at: Mutex::default(),
            set_back: CancellationToken::new(),
            lacks_room: CancellationToken::new(),
            reserve: opening.reserve.clamp(1 << 20, 256 << 20),
            segment_bytes: opening.segment_bytes,
            needed: 0.into(),
            rewriter,
            opened: shared.peers.now(),
            log_bytes: u64::MAX.into(),
            shared: Arc::new(shared),
            disk: opening.disk,
            instance: watch::Sender::new(None),
            logged: Mutex::default(),
            arriving: tokio::sync::Mutex::default(),
            reopening: tokio::sync::Mutex::new(ELECTION_TIMEOUT_MIN),
            is_shared: opening.is_shared.into(),
        };
        group.measure_disk();
        let raft = group.begin(ELECTION_TIMEOUT_MIN).await?;
        if !opening.is_shared && !raft.is_initialized().await.map_err(stopped)? {
            let members = BTreeMap::from([(group.peers.member, BasicNode::default())]);
            raft.initialize(members).boxed().await.map_err(stopped)?;
        }
        Ok(group)
    }

    /// Starts an instance.
    async fn begin(&self, election_timeout: Duration) -> Result<Raft, GroupError> {
        self.peers.arrears.lock().abandoned = 0;
        let timeout_ms = millis(election_timeout);
        let config = Config {
            cluster_name: "dfs".to_owned(),
            snapshot_policy: SnapshotPolicy::Never,
            // Only `Group::checkpoint` purges.
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: 4096,
            // `Term::hold` sends the heartbeats. The interval only limits the wait for a reply.
            enable_heartbeat: false,
            heartbeat_interval: timeout_ms * 3 / 4,
            election_timeout_min: timeout_ms,
            election_timeout_max: timeout_ms * 3 / 2,
            enable_pre_vote: Some(true),
            // A leader that has resigned must not campaign at once. The only voter does so anyway.
            enable_leader_restore: Some(false),
            // A full queue before the applier would stop all of Raft.
            state_machine_channel_size: Some(1 << 16),
            backoff: Some("100ms".to_owned()),
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(stopped)?);
        let (closed, applier_ended) = (CancellationToken::new(), CancellationToken::new());
        let tables = Tables::of(Arc::clone(&self.shared), applier_ended.clone().drop_guard());
        let store = Store {
            shared: Arc::clone(&self.shared),
            is_alone: !self.is_shared(),
        };
        let network = Network {
            closed: closed.clone(),
            peers: Arc::clone(&self.peers),
            acknowledged: Arc::default(),
        };
        let raft = Raft::new(
            self.peers.member,
            config,
            network,
            store,
            tables.map_err(stopped)?,
        );
        // Without a box, the futures of callers exceed the compiler's depth limit.
        let raft = raft.boxed().await.map_err(stopped)?;
        // The metrics have the log's membership once the instance has answered a request.
        raft.is_initialized().await.map_err(stopped)?;
        self.instance.send_replace(Some(Instance {
            raft: raft.clone(),
            election_timeout,
            closed,
            applier_ended,
        }));
        Ok(raft)
    }

    /// Shuts down the instance, and waits for its applier. Returns whether there was one.
    async fn end(&self) -> Result<bool, GroupError> {
        let latest = self.latest_membership();
        *self.logged.lock() = latest;
        let Some(instance) = self.instance.send_replace(None) else {
            return Ok(false);
        };
        instance.closed.cancel();
        instance.raft.shutdown().await.map_err(stopped)?;
        instance.applier_ended.cancelled().await;
        Ok(true)
    }

    /// Reopens as a follower. Not cancellation-safe.
    pub async fn reopen(&self) -> Result<(), GroupError> {
        self.reopen_with(None).await
    }

    /// Reopens with another election timeout. Not cancellation-safe.
    pub async fn set_election_timeout(&self, timeout: Duration) -> Result<(), GroupError> {
        *self.reopening.lock().await = timeout;
        self.reopen().await
    }

    /// Reopens, and installs an image in between if it is ahead of the tables.
    pub(super) async fn reopen_with(
        &self,
        image: Option<(Place, Incoming)>,
    ) -> Result<(), GroupError> {
        let (timeout, shared) = (self.reopening.lock().await, &self.shared);
        if !self.end().await? {
            return Err(stopped("the master is going down"));
        }
        let mut installed = Ok(());
        if let Some((_, rows)) = image.filter(|(last, _)| last.index > self.applied()) {
            let shared = Arc::clone(shared);
            let installing = threads::blocking(move || shared.machine.lock().adopt(rows));
            installed = installing.await.map_err(stopped).and_then(|at| {
                let index = at.map_err(stopped)?.index;
                self.shared.applied.lock().commands.0 = index;
                tracing::info!(index, "installed an image of the tables");
                Ok(())
            });
        }
        let reopened = async {
            let applied = known(&shared.machine.lock().position()).map_err(stopped)?;
            let job = applied.map_or(Job::Sync, |(applied, _)| Job::Align(applied));
            shared.journal.complete(job).await.map_err(stopped)?;
            shared.recent.lock().clear();
            self.begin(*timeout).await
        };
        let reopened = reopened
            .await
            .inspect_err(|why| shared.journal.fail(&why.to_string()));
        reopened.and(installed)
    }

    pub(super) fn raft(&self) -> Result<Raft, GroupError> {
        let instance = self.instance.borrow();
        let raft = instance.as_ref().map(|instance| instance.raft.clone());
        raft.ok_or_else(|| stopped("the master is reopening it"))
    }

    /// The current election timeout; `None` during a reopening, when the tables may be locked.
    pub fn election_timeout(&self) -> Option<Duration> {
        let instance = self.instance.borrow();
        instance.as_ref().map(|instance| instance.election_timeout)
    }

    /// Whether other masters may ever have received entries of this log.
    pub fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed)
    }

    /// Prepares a lone master's log for its first learner (M5). The caller then marks the folder.
    pub async fn share(&self) -> Result<(), GroupError> {
        self.shared.syncs_first.store(true, Ordering::Relaxed);
        let journal = self.shared.journal.clone();
        journal.complete(Job::Sync).await.map_err(stopped)?;
        let preparing = threads::blocking(move || journal.with(|log| Ok(log.prepare_votes())));
        preparing.await.map_err(stopped)?.map_err(stopped)??;
        self.is_shared.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the settings ask for a sync of every entry before it is acknowledged.
    pub fn syncs_always(&self) -> bool {
        self.shared.sync == SyncMode::Always
    }

    /// The last applied membership.
    pub fn membership(&self) -> Membership {
        self.shared.membership.borrow().clone()
    }

    /// Watches the last applied membership.
    pub fn memberships(&self) -> watch::Receiver<Membership> {
        self.shared.membership.subscribe()
    }

    /// The last membership in the log, which Raft uses before it is committed.
    pub fn latest_membership(&self) -> Membership {
        let latest =
            |raft: Raft| membership_of(&raft.server_metrics().borrow_watched().membership_config);
        // The applied one may be far older after a restart, and newer after an image.
        let between_instances = |_| {
            let logged = self.logged.lock().clone();
            std::cmp::max_by_key(logged, self.membership(), |one| one.index)
        };
        self.raft().map_or_else(between_instances, latest)
    }

    /// Whether the group has several members.
    pub fn is_replicated(&self) -> bool {
        self.shared.is_replicated()
    }

    /// Whether the group has several voters, which replace the standby copies.
    pub fn has_several_voters(&self) -> bool {
        self.shared.membership.borrow().voters.len() > 1
    }

    /// The member that this one has last accepted as its leader. It may have failed since.
    pub fn leader(&self) -> Option<u32> {
        let vote = self.shared.vote.lock().filter(|vote| vote.committed);
        vote.map(|vote| vote.node)
    }

    /// Watches the last index that this member has synced.
    pub fn synced(&self) -> watch::Receiver<u64> {
        self.shared.journal.synced()
    }

    /// The last index that this member has synced.
    pub fn own_synced(&self) -> u64 {
        *self.synced().borrow()
    }

    /// The last index that survives a power loss on all masters.
    pub fn durable(&self) -> u64 {
        match self.is_replicated() {
            true => self.applied(),
            false => self.own_synced(),
        }
    }

    /// The last index applied. Unlike the tables, this never waits for an image.
    pub fn applied(&self) -> u64 {
        self.shared.applied.lock().index
    }

    /// The recent duration of a sync, or the age of the running one if that is longer.
    pub fn sync_time(&self) -> Duration {
        self.shared.journal.sync_time()
    }

    /// Writes and syncs, so that [`Group::sync_time`] shows a hanging disk. A failure stops the log.
    pub async fn try_write(&self) {
        let _ = self.shared.journal.complete(Job::Trial).await;
    }

    /// See [`dfs_proto::service::MemberState::digests`].
    pub fn digests(&self) -> BTreeMap<u64, u32> {
        self.shared.applied.lock().digests.clone()
    }

    /// Waits until an applied `index` is durable.
    pub async fn sync_upto(&self, index: u64) -> Result<(), GroupError> {
        if self.is_replicated() {
            return Ok(());
        }
        let (notify, synced) = tokio::sync::oneshot::channel();
        let done = move |done| drop(notify.send(done));
        self.shared.journal.when_synced(index, Box::new(done));
        // The sender is dropped only when the log has stopped.
        let done = synced.await.map_err(stopped)?;
        done.map_err(stopped)
    }

    /// Why the log stopped, once it has.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.shared.journal.failure()
    }

    /// The last index of the log, or `None` if the log has stopped.
    pub fn last(&self) -> Option<u64> {
        Some(self.shared.journal.written()?.max(self.applied()))
    }

    /// The last index that Raft has appended, which may still wait for the disk.
    pub fn appended(&self) -> u64 {
        let queued = self
            .shared
            .recent
            .lock()
            .back()
            .map(|(entry, _)| super::types::our_index(entry.log_id.index));
        queued.max(self.last()).unwrap_or(0)
    }

    /// Whether no process has shown committed entries that this member lacks (M16).
    pub fn may_lead(&self) -> bool {
        let last = self.appended();
        self.peers.history.lock().allows_leader(last)
    }

    /// Last log index, applied index, durable index.
    pub fn progress(&self) -> (u64, u64, u64) {
        (self.last().unwrap_or(0), self.applied(), self.durable())
    }

    /// The tables, for reading.
    pub fn reader(&self) -> Reader {
        self.shared.reader.clone()
    }

    /// Stops: syncs the log, and writes a last checkpoint so that the next start has little to do.
    pub async fn stop(&self) -> Result<(), GroupError> {
        let _reopening = self.reopening.lock().await;
        let ended = self.end().await;
        self.shared.journal.stop().await;
        let shared = Arc::clone(&self.shared);
        let arriving = self.arriving.try_lock().ok().and_then(|mut one| one.take());
        let closed = threads::blocking(move || {
            drop(arriving);
            let mut machine = shared.machine.lock();
            machine.rewriter().cancel();
            machine.checkpoint_now().map(drop)
        });
        closed.await.map_err(stopped)?.map_err(stopped)?;
        ended.map(drop)
    }
}
