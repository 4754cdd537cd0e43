//! Requests that name and pin snapshots, and the end of pins whose holders are gone.

use super::state::SnapshotState;
use crate::folder;
use dfs_host::report::{Problem, is_snapshot_time};
use dfs_meta::{
    command::SnapshotChange,
    reader::Reader,
    snapshots::pins::{self, PinChange},
    tables::{rows::PinsRow, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, SessionId},
    name::Name,
    service::{Alarm, NAME_CACHED, NamedSnapshot, NamedSnapshots, PINNED_MAX},
    view::Space,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep};

/// The wait for the minions to sync a named snapshot's bytes.
const SYNC_WAIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The open blocks that one read lists.
const PAGE: usize = 1024;
/// Named snapshots raise an alarm if they hold this much, and ten times the free space or more.
const NOTABLE_BYTES: u64 = 4 << 20;

impl SnapshotState {
    /// The pins.
    pub fn pins(&self) -> Result<PinsRow, FsError> {
        Ok(pins::row(&self.reader.view_tables())?)
    }

    /// Logs a change.
    pub async fn change_pins(&self, change: PinChange) -> Result<(), FsError> {
        self.raise_format()?;
        self.change_snapshots(SnapshotChange::Pin(change)).await
    }

    fn raise_format(&self) -> Result<(), FsError> {
        if !self.has_raised_format.load(Ordering::Relaxed) {
            folder::raise_format(&*self.host.disk)
                .map_err(|error| FsError::Unavailable(error.to_string()))?;
            self.has_raised_format.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The named snapshots, with their sizes at the last survey.
    pub fn named(&self) -> Result<NamedSnapshots, FsError> {
        let (history, (bytes, sizes)) = (self.history_rows()?.0, self.named_bytes.lock().clone());
        let all = self.pins()?.named.into_iter().filter_map(|one| {
            Some(NamedSnapshot {
                time: history.newest_in(one.snapshot..one.snapshot + 1)?.time,
                bytes: *sizes.get(&one.snapshot).unwrap_or(&0),
                name: one.name,
                named: one.at,
            })
        });
        let all = Vec::from_iter(all);
        let bytes = bytes.min(all.iter().map(|one| one.bytes).sum());
        Ok(NamedSnapshots { all, bytes })
    }
}

/// Takes a named snapshot. Returns the machines whose changes it may lack.
pub(crate) async fn name(
    snapshots: &SnapshotState,
    name: Name,
    is_repeat: bool,
) -> Result<Vec<String>, FsError> {
    if is_snapshot_time(name.as_bytes()) {
        return Err(FsError::Invalid(
            "this name is a time; choose another".to_owned(),
        ));
    }
    let mut late = snapshots.sessions.drain_patiently().await?;
    match snapshots.change_pins(PinChange::Name(name)).await {
        Err(FsError::Exists) if is_repeat => {}
        named => named?,
    }
    late.extend(sync_blocks(snapshots).await?);
    let mut hosts = Vec::new();
    for session in late {
        hosts.extend(snapshots.reader.session(session)?.map(|row| row.host));
    }
    hosts.sort();
    hosts.dedup();
    Ok(hosts)
}

/// Has the open blocks sealed, which syncs them. Returns the writers of those that stay unsynced.
async fn sync_blocks(snapshots: &SnapshotState) -> Result<Vec<SessionId>, FsError> {
    let list = |reader: &Reader| {
        let mut open = Vec::new();
        while let page =
            reader.unsettled(*open.last().unwrap_or(&(SessionId(0), BlockId(0))), PAGE)?
            && !page.is_empty()
        {
            open.extend(page);
        }
        Ok(open)
    };
    let mut open = snapshots.scan(list).await?;
    let least = usize::try_from(snapshots.minions.copies(None).least).unwrap_or(usize::MAX);
    let deadline = Instant::now() + SYNC_WAIT;
    loop {
        let unsynced = move |reader: &Reader| {
            let mut waiting = Vec::new();
            for (session, block) in open {
                if let Some(row) = reader.block(block)?
                    && row.whole() < least.min(row.replicas.len())
                    && reader.used_until(block)? > row.synced
                {
                    waiting.push((session, block));
                }
            }
            Ok(waiting)
        };
        let waiting = snapshots.scan(unsynced).await?;
        if waiting.is_empty() || Instant::now() >= deadline {
            return Ok(waiting.into_iter().map(|(session, _)| session).collect());
        }
        snapshots
            .repair
            .ending
            .lock()
            .extend(waiting.iter().map(|(_, block)| *block));
        open = waiting;
        sleep(POLL_INTERVAL).await;
    }
}

/// Removes a name. It may be used again at once, so no mount may still cache it.
pub(crate) async fn unname(snapshots: &SnapshotState, name: Name) -> Result<(), FsError> {
    if snapshots.pins()?.named.iter().all(|one| one.name != name) {
        return Err(FsError::NotFound);
    }
    snapshots.change_pins(PinChange::Unname(name)).await?;
    sleep(NAME_CACHED).await;
    Ok(())
}

/// Replaces a session's pins.
pub(crate) async fn read(
    snapshots: &SnapshotState,
    session: SessionId,
    mut numbers: Vec<u32>,
) -> Result<(), FsError> {
    numbers.truncate(PINNED_MAX);
    let is_full = !numbers.is_empty() && snapshots.space.reserve.lock().read_only();
    match is_full
        || snapshots
            .pins()?
            .readers
            .remove(&session)
            .unwrap_or_default()
            == numbers
    {
        true => Ok(()),
        false => {
            snapshots
                .change_pins(PinChange::Read(session, numbers))
                .await
        }
    }
}

/// Ends the pins of ended sessions and of a clone that ran alone. The caller holds the lock.
pub(super) async fn review(snapshots: &SnapshotState) -> Result<(), FsError> {
    let Some(pins) = snapshots.reader.view_tables().row::<PinsRow>(())? else {
        return Ok(());
    };
    for session in pins.readers.into_keys() {
        if snapshots
            .reader
            .session(session)?
            .is_none_or(|row| row.ended)
        {
            snapshots
                .change_pins(PinChange::Read(session, Vec::new()))
                .await?;
        }
    }
    if pins.cloning.is_some() {
        snapshots.change_pins(PinChange::Clone(None)).await?;
    }
    snapshots.raise_format()
}

/// The alarm about named snapshots that fill the minions or a master's disk.
pub(crate) fn alarm(snapshots: &SnapshotState, space: &Space) -> Result<Option<Alarm>, FsError> {
    let named = snapshots.named()?;
    let chosen = match named.bytes >= NOTABLE_BYTES && space.bytes_free <= named.bytes / 10 {
        true => named.all.iter().rev().max_by_key(|one| one.bytes),
        false if !named.all.is_empty() && snapshots.are_snapshots_paused()? => named.all.first(),
        false => None,
    };
    let problem = |one: &NamedSnapshot| Problem::SnapshotHoldsSpace {
        name: String::from_utf8_lossy(one.name.as_bytes()).into_owned(),
        bytes: one.bytes,
    };
    Ok(chosen.map(problem).map(Problem::alarm))
}
