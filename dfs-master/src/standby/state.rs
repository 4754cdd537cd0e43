//! The leader's state about standby minions: their positions, and the images that it streams to them and to
//! backups.
//!
//! Each stream has a thread that reads a point-in-time view a few parts ahead. The recipient
//! requests the parts in order, and may repeat the last request after a lost reply. An idle stream
//! expires after a minute.

use super::selection::{StandbyCandidate, Standbys};
use crate::{
    folder::{self, Outdated},
    leader_base::{Leadership, derefs_to_leadership},
    minions::Minions,
    raft::ImageParts,
    trust::TrustState,
};
use dfs_meta::reader::Image;
use dfs_proto::{
    error::FsError,
    id::{COUNTER_BITS, MinionId},
    log::{SnapshotPart, StreamSpot},
    payload::Payload,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Maximum wait for a standby minion to catch up.
const STANDBY_TIMEOUT: Duration = Duration::from_millis(500);

/// The first and the last index that were acknowledged as synced without a standby copy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Uncovered {
    pub(super) first: u64,
    pub(super) last: u64,
}

/// The progress of the standby copies of the log.
pub struct StandbyState {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) trust: Arc<TrustState>,
    pub(crate) minions: Arc<Minions>,
    /// The standby minions.
    pub holders: Mutex<Standbys>,
    /// Images of the tables being sent to standby minions and backups.
    pub outgoing: Outgoing,
    /// Held while a backup begins, so that the order of the numbers is that of the images.
    pub(super) beginning: tokio::sync::Mutex<()>,
    /// Notified when a standby minion reports its position.
    pub progress: Notify,
    /// The syncs that have not waited for a standby copy.
    pub(super) uncovered: Mutex<Uncovered>,
    /// The last index at the start of this leader.
    pub(super) first_index: u64,
    /// Set when a standby minion shows that this master is outdated and must stop.
    pub outdated: watch::Sender<Option<Outdated>>,
    /// Set once a minion of another machine has confirmed this master, or if there is none.
    pub confirmed: AtomicBool,
    /// Minions whose copy has entries that the last recovery omitted.
    pub preserved: Mutex<BTreeSet<MinionId>>,
    /// The recovery has given up copies that end at this entry or before.
    pub discarded: u64,
}

derefs_to_leadership!(StandbyState);

impl StandbyState {
    pub(crate) fn new(minions: &Arc<Minions>) -> StandbyState {
        StandbyState {
            leadership: Arc::clone(&minions.leadership),
            trust: Arc::clone(&minions.trust),
            minions: Arc::clone(minions),
            holders: Mutex::new(Standbys::of(minions.now())),
            outgoing: Outgoing::of(minions.ids.epoch()),
            beginning: tokio::sync::Mutex::default(),
            progress: Notify::new(),
            uncovered: Mutex::default(),
            first_index: minions.reader.applied(),
            outdated: watch::Sender::new(None),
            // The first start after `recover --alone` has the administrator's word.
            confirmed: AtomicBool::new(
                minions.host.group.is_shared()
                    && minions
                        .recovered
                        .is_some_and(|recovered| recovered.epoch + 1 == minions.ids.epoch()),
            ),
            preserved: Mutex::default(),
            discarded: folder::discarded(&*minions.host.disk),
        }
    }

    /// Records whether a minion's copy must be preserved.
    pub fn note_preserved(&self, minion: MinionId, is_preserved: bool) {
        let mut preserved = self.preserved.lock();
        if !is_preserved {
            preserved.remove(&minion);
        } else if preserved.insert(minion) {
            tracing::warn!(%minion, "a standby copy has changes that the recovery omitted; preserving it");
        }
    }

    /// Waits up to 0.5 s for a standby minion to hold all applied entries. Returns `true` if one
    /// does, or if none follows.
    ///
    /// Known data must not be destroyed earlier: a master recovered from the copy would still
    /// reference it.
    pub async fn wait_for_standby(&self) -> bool {
        let index = self.reader.applied();
        let group = &self.host.group;
        let has = || group.has_several_voters() || self.holders.lock().has(index, self.now());
        let waiting = async {
            loop {
                let reported = self.progress.notified();
                if has() {
                    return;
                }
                reported.await;
            }
        };
        // Check again after the timeout: a silent standby minion may have stopped following.
        timeout(STANDBY_TIMEOUT, waiting).await.is_ok() || has()
    }

    /// Returns the minions that could hold a standby copy.
    pub fn standby_candidates(&self) -> Vec<StandbyCandidate> {
        let roster = self.minions.roster.lock();
        let stay = roster.iter().filter(|(_, member)| !member.drains);
        let candidate = stay.map(|(minion, member)| StandbyCandidate {
            minion,
            host: member.registration.host.clone(),
            is_beside_master: member.registration.host == self.host.name,
            liveness: member.liveness,
        });
        candidate.collect()
    }

    /// Stops preserving the standby copies of removed minions.
    pub fn forget_removed_copies(&self) {
        // The set is locked after the roster, and no other lock is taken under it.
        let roster = self.minions.roster.lock();
        let stays = |minion: &MinionId| roster.get(*minion).is_some();
        self.preserved.lock().retain(stays);
    }

    /// Chooses the standby minions and retains the log segments that they need.
    pub(crate) fn choose(&self, is_disk_full: bool, now: Duration) -> Result<(), FsError> {
        self.outgoing.sweep(now);
        if self.host.group.has_several_voters() {
            return Ok(());
        }
        let all = self.standby_candidates();
        self.forget_removed_copies();
        let synced = self.host.group.progress().2;
        let hold = {
            let mut standbys = self.holders.lock();
            standbys.note_synced(synced, now);
            standbys.choose(&all, now);
            standbys.hold(now)
        };
        let held = self
            .host
            .group
            .hold(if is_disk_full { u32::MAX } else { hold });
        held.map_err(|error| FsError::Unavailable(error.to_string()))
    }
}

/// A stream expires after this time without progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum concurrent backups.
const BACKUPS_MAX: usize = 2;

/// The recipient of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Recipient {
    /// A standby minion, which has at most one stream.
    StandbyMinion(MinionId),
    /// A backup, identified by its stream number.
    Backup(u64),
}

/// One snapshot.
struct Stream {
    number: u64,
    /// The snapshot's log index, and the segment that holds the next entry.
    of: (u64, u32),
    parts: ImageParts,
    /// The offset of the next part.
    offset: u64,
    /// The previous part, cached for a retry.
    before: Option<SnapshotPart>,
}

struct Entry {
    number: u64,
    used: Duration,
    /// The offset that was requested at `used`.
    offset: u64,
    /// Whether the last part was sent. The entry then stays only for a retry.
    is_done: bool,
    stream: Arc<tokio::sync::Mutex<Stream>>,
}

/// All outgoing snapshot streams.
pub struct Outgoing {
    next: Mutex<u64>,
    all: Mutex<BTreeMap<Recipient, Entry>>,
}

impl Outgoing {
    /// Creates an empty set whose stream numbers are unique to `epoch`.
    pub fn of(epoch: u64) -> Outgoing {
        Outgoing {
            next: Mutex::new(epoch << COUNTER_BITS),
            all: Mutex::default(),
        }
    }

    /// Issues the number of a stream. It exceeds all earlier ones, also those of earlier leaders.
    pub fn number(&self) -> u64 {
        let mut next = self.next.lock();
        *next += 1;
        *next
    }

    /// Starts a stream, and returns its recipient and start position.
    ///
    /// A stream to a standby minion replaces its previous one. A backup fails if too many are
    /// running. `oldest` is the segment that holds the first entry after the snapshot.
    pub fn begin(
        &self,
        number: u64,
        standby_minion: Option<MinionId>,
        rows: Image,
        oldest: u32,
        now: Duration,
    ) -> Result<(Recipient, StreamSpot), FsError> {
        let recipient = standby_minion.map_or(Recipient::Backup(number), Recipient::StandbyMinion);
        let mut all = self.all.lock();
        let backups = all
            .iter()
            .filter(|(to, entry)| matches!(to, Recipient::Backup(_)) && !entry.is_done);
        if standby_minion.is_none() && backups.count() >= BACKUPS_MAX {
            let why = "two backups are being written already; try again when one of them is done";
            return Err(FsError::Unavailable(why.to_owned()));
        }
        let of = (rows.position().index, oldest);
        let parts = ImageParts::of(rows)?;
        let stream = Stream {
            number,
            of,
            parts,
            offset: 0,
            before: None,
        };
        let entry = Entry {
            number,
            used: now,
            offset: 0,
            is_done: false,
            stream: Arc::new(tokio::sync::Mutex::new(stream)),
        };
        all.insert(recipient, entry);
        let begins = StreamSpot {
            stream: number,
            offset: 0,
        };
        Ok((recipient, begins))
    }

    /// Returns the part at `at`, which must be the next or the previous one. Returns `None` for any
    /// other offset, or if the stream no longer exists.
    pub async fn part(
        &self,
        recipient: Recipient,
        at: StreamSpot,
        now: Duration,
    ) -> Result<Option<SnapshotPart>, FsError> {
        let stream = {
            let mut all = self.all.lock();
            let entry = all.get_mut(&recipient);
            let Some(entry) = entry.filter(|entry| entry.number == at.stream) else {
                return Ok(None);
            };
            // Endless retries must not pin the view, because the tables grow while it exists.
            if at.offset > entry.offset {
                (entry.used, entry.offset) = (now, at.offset);
            }
            Arc::clone(&entry.stream)
        };
        let part = stream.lock().await.part(at.offset).await;
        let mut all = self.all.lock();
        match (&part, all.get_mut(&recipient)) {
            (Ok(Some(part)), Some(entry)) => entry.is_done |= part.last,
            _ => drop(all.remove(&recipient)),
        }
        part
    }

    /// Drops the streams that have been idle for a minute.
    pub fn sweep(&self, now: Duration) {
        let mut all = self.all.lock();
        all.retain(|_, entry| {
            // The wait for this master's own disk is no idle time.
            if entry.stream.try_lock().is_err() {
                entry.used = now;
            }
            now < entry.used + IDLE_TIMEOUT
        });
    }
}

impl Stream {
    async fn part(&mut self, offset: u64) -> Result<Option<SnapshotPart>, FsError> {
        if let Some(before) = self.before.as_ref().filter(|part| part.at.offset == offset) {
            return Ok(Some(before.clone()));
        }
        if offset != self.offset {
            return Ok(None);
        }
        let bytes = self.parts.next().await?;
        let part = SnapshotPart {
            index: self.of.0,
            oldest: self.of.1,
            at: StreamSpot {
                stream: self.number,
                offset,
            },
            last: bytes.is_none(),
            bytes: Payload(bytes.unwrap_or_default()),
        };
        self.offset += part.bytes.0.len() as u64;
        self.before = Some(part.clone());
        Ok(Some(part))
    }
}
