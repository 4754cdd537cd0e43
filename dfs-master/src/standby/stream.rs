//! Streams the master's log and images of its tables to standby minions, and holds back the reply to an
//! `fsync` until one has its change.
//!
//! A lone master's disk would otherwise be the only place of a synced change. If the standbys fall silent,
//! the master raises an alarm and continues without them, until one has caught up.
//!
//! The master sends only synced entries: after a power cut, a copy with unsynced ones would pass for proof of a
//! rollback.

use super::{
    outdated::{self, Proof},
    selection::wants_image,
    state::{Recipient, StandbyState},
};
use crate::raft::{GroupError, Kinship};
use dfs_meta::command::{Act, BackupChange};
use dfs_proto::{
    change::Change,
    error::FsError,
    id::{BlockId, MinionId},
    log::{
        BackupPart, Kept, LogReceipt, STANDBY_PART_MAX, SnapshotPart, StandbyReply, StandbyRequest,
        StreamSpot, record::Spot,
    },
    payload::Payload,
    timing::STANDBY_WAIT,
};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// Maximum duration of a standby minion's long poll.
const HANG: Duration = Duration::from_millis(2500);
/// The interval at which an image checks for its checkpoint.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn stopped(error: GroupError) -> FsError {
    FsError::Unavailable(error.to_string())
}

/// Returns the next part of a minion's standby copy, given its current position.
pub(crate) async fn keep(
    standby: &StandbyState,
    keep: StandbyRequest,
    proof: Proof,
) -> Result<StandbyReply, FsError> {
    let StandbyRequest {
        minion,
        incarnation,
        have,
        receipt,
    } = keep;
    let until = Instant::now() + HANG;
    if standby
        .minions
        .roster
        .lock()
        .current(minion, incarnation)
        .is_none()
    {
        return Err(FsError::UnknownMinion(minion));
    }
    // Several voters replace the standby copies. Those that a recovery has omitted stay.
    let is_replaced = standby.host.group.has_several_voters();
    if let Some(have) = have.as_ref().filter(|_| !is_replaced) {
        outdated::check(standby, minion, have, (proof, receipt))?;
    }
    let is_preserved = have.is_some_and(|have| outdated::is_preserved(standby, &have));
    standby.note_preserved(minion, is_preserved);
    if is_preserved {
        sleep_until(until).await;
        return Ok(StandbyReply::Nothing);
    }
    let (chosen, suffice) = {
        let (all, now) = (standby.standby_candidates(), standby.now());
        let mut standbys = standby.holders.lock();
        standbys.hear(minion, have, now);
        // Each `fsync` waits for a standby, so the first one must not wait for a tick.
        if !is_replaced && !standbys.is_chosen(minion) {
            standbys.choose(&all, now);
        }
        (
            standbys.is_chosen(minion) && !is_replaced,
            standbys.suffice() || is_replaced,
        )
    };
    standby.progress.notify_waiters();
    if !chosen && have.is_some() && suffice {
        return Ok(StandbyReply::Others);
    }
    if !chosen {
        sleep_until(until).await;
        return Ok(StandbyReply::Nothing);
    }
    let mut synced = standby.host.group.synced();
    loop {
        synced.borrow_and_update();
        if let Some(answer) = next(standby, minion, have).await? {
            standby.host.metrics.note_standby(&answer);
            return Ok(answer);
        }
        if timeout_at(until, synced.changed()).await.is_err() {
            return Ok(StandbyReply::Nothing);
        }
    }
}

/// Signs the synced end of the log, if the file system is secured.
fn sign(standby: &StandbyState) -> Result<Option<LogReceipt>, FsError> {
    let Some(authority) = standby.trust.authority() else {
        return Ok(None);
    };
    let reached = standby.host.group.synced_end(standby.ids.epoch());
    Ok(reached.map_err(stopped)?.map(|reached| LogReceipt {
        reached,
        proof: authority.receipt(&reached.encode()),
    }))
}

async fn next(
    standby: &StandbyState,
    minion: MinionId,
    have: Option<Kept>,
) -> Result<Option<StandbyReply>, FsError> {
    let epoch = standby.ids.epoch();
    let group = &standby.host.group;
    let usable = match have.filter(|have| have.epoch <= epoch) {
        Some(have) => group.kinship(&have.log_end()).map_err(stopped)? == Kinship::GoesOn,
        None => false,
    };
    if !usable && !standby.holders.lock().begins_anew(minion, standby.now()) {
        return Ok(None);
    }
    let (from, anew) = match have.filter(|_| usable) {
        Some(have) => {
            let offset = have.end.offset.saturating_add(have.beyond);
            (Spot { offset, ..have.end }, false)
        }
        None => {
            let checkpointed = standby.reader.checkpointed().index;
            let segment = group.segment_after(checkpointed).await.map_err(stopped)?;
            (Spot { segment, offset: 0 }, true)
        }
    };
    let log = group.stretch(from, STANDBY_PART_MAX).await;
    let log = log.map_err(stopped)?;
    // Log and image parts alternate, so that neither starves.
    let turn = log.is_none() || standby.holders.lock().image_is_next(minion);
    if let Some(have) = have.filter(|_| usable && turn)
        && let Some(part) = image(standby, minion, &have).await?
    {
        return Ok(Some(StandbyReply::Snapshot { epoch, part }));
    }
    let Some((at, bytes)) = log else {
        return Ok(None);
    };
    Ok(Some(StandbyReply::Log {
        epoch,
        anew,
        at,
        bytes: Payload(bytes),
        receipt: sign(standby)?,
    }))
}

/// Returns the next part of an image for a standby minion, if it needs one.
async fn image(
    standby: &StandbyState,
    minion: MinionId,
    have: &Kept,
) -> Result<Option<SnapshotPart>, FsError> {
    let (now, recipient) = (standby.now(), Recipient::StandbyMinion(minion));
    if let Some(at) = have.arriving
        && let Some(part) = standby.outgoing.part(recipient, at, now).await?
    {
        return Ok(Some(part));
    }
    if !wants_image(have) {
        return Ok(None);
    }
    // A new file system has no checkpoint yet.
    until_checkpointed(standby, 1).await?;
    let rows = standby.reader.image()?;
    let index = rows.position().index;
    let oldest = standby
        .host
        .group
        .segment_after(index)
        .await
        .map_err(stopped)?;
    let number = standby.outgoing.number();
    let (recipient, at) = standby
        .outgoing
        .begin(number, Some(minion), rows, oldest, now)?;
    tracing::info!(%minion, index, "sending an image of the tables to a standby minion");
    standby.outgoing.part(recipient, at, now).await
}

/// Returns a part of a backup. The first request starts a backup of the current state.
pub(crate) async fn backup(
    standby: &StandbyState,
    at: Option<StreamSpot>,
) -> Result<BackupPart, FsError> {
    let begun = match at {
        Some(at) => (Recipient::Backup(at.stream), at),
        None => begin_backup(standby).await?,
    };
    let part = standby
        .outgoing
        .part(begun.0, begun.1, standby.now())
        .await?;
    let gone = || FsError::Invalid("this backup is not under way any more: begin again".to_owned());
    Ok(BackupPart {
        filesystem: standby.host.filesystem,
        part: part.ok_or_else(gone)?,
    })
}

/// Logs a change of the blocks that backups retain.
pub(crate) async fn change_backups(
    standby: &StandbyState,
    change: BackupChange,
) -> Result<(), FsError> {
    standby.act(Act::Backup(change)).await.map(drop)
}

/// Has moved bytes retained from before the image on (D8). Blocks from after the image are then exempted.
async fn begin_backup(standby: &StandbyState) -> Result<(Recipient, StreamSpot), FsError> {
    let _beginning = standby.beginning.lock().await;
    let (number, end) = (
        standby.outgoing.number(),
        BlockId::of(standby.ids.epoch() + 1, 0),
    );
    change_backups(standby, BackupChange::Begin(number, end)).await?;
    let begun = begin_image(standby, number).await;
    change_backups(standby, BackupChange::Begin(number, standby.ids.block())).await?;
    begun
}

async fn until_checkpointed(standby: &StandbyState, upto: u64) -> Result<(), FsError> {
    while standby.reader.checkpointed().index < upto {
        if let Some(why) = standby.reader.checkpoint_failure() {
            return Err(FsError::Unavailable(format!(
                "the tables cannot be written: {why}"
            )));
        }
        standby.host.group.checkpoint().await.map_err(stopped)?;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn begin_image(
    standby: &StandbyState,
    number: u64,
) -> Result<(Recipient, StreamSpot), FsError> {
    until_checkpointed(standby, standby.reader.applied()).await?;
    let rows = standby.reader.image()?;
    let oldest = standby.host.group.segment_after(rows.position().index);
    let oldest = oldest.await.map_err(stopped)?;
    standby
        .outgoing
        .begin(number, None, rows, oldest, standby.now())
}

impl StandbyState {
    /// The last index that a standby copy has, or `u64::MAX` if none is expected.
    fn covered(&self) -> u64 {
        if self.host.group.is_replicated() {
            return u64::MAX;
        }
        let all = self.standby_candidates();
        let covered = self
            .holders
            .lock()
            .covered(&all, self.ids.epoch(), self.now());
        covered.unwrap_or(u64::MAX)
    }

    /// Whether a program waits for this change to become durable.
    pub(crate) fn must_cover(change: &Change) -> bool {
        matches!(change, Change::Sync | Change::Commit { durable: true, .. })
    }

    /// Waits until a standby copy has the synced entry `index`, or the alarm says that none has.
    pub(crate) async fn cover(&self, index: u64) {
        let waiting = async {
            loop {
                let reported = self.progress.notified();
                let covered = self.covered();
                if covered >= index || covered < self.uncovered.lock().first {
                    return;
                }
                reported.await;
            }
        };
        // The state decides below, because a copy may also have ceased to be expected.
        let _ = timeout(STANDBY_WAIT, waiting).await;
        let covered = self.covered();
        if covered < index {
            let mut uncovered = self.uncovered.lock();
            if covered >= uncovered.first {
                tracing::info!("no standby copy follows the log; syncs continue without one");
                uncovered.first = index;
            }
            uncovered.last = uncovered.last.max(index);
        }
    }

    /// Whether a change was acknowledged as synced that no standby copy has yet.
    pub(crate) fn is_behind(&self) -> bool {
        let last = self.uncovered.lock().last;
        self.covered() < last
    }

    /// The last index whose `fsync` needs no further call.
    ///
    /// Clients also learn the epoch from it, so it never precedes this leader's start.
    pub(crate) fn durable(&self) -> u64 {
        self.host
            .group
            .durable()
            .min(self.covered().max(self.first_index))
    }
}
