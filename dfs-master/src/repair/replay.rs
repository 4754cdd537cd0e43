//! Fences a redo block, and logs the commits in it that its session has not logged.
//!
//! A commit was acknowledged only when every replica had synced it (R1). So one fenced replica stops the
//! session, and any whole one has all its acknowledged commits.

use super::state::Repair;
use crate::standby::keyring_of;
use dfs_meta::{
    command::{Act, LateChange},
    operate::redo,
    reader::{BlockRow, ReplicaHealth},
    tables::{rows::RedoRow, txn::Rows},
};
use dfs_proto::{
    block::Piece,
    error::{BlockError, FsError},
    id::{BlockId, MinionId, SessionId},
    service::MinionClient,
    session::redo::Record,
    wire::{Pool, PoolSettings, Revised, within},
};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The pause before a replay is tried again, and the interval of the search for silent sessions.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a replay checks that the minions which it awaits are alive.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The deadline of a minion's answer. It syncs and reads the unlogged bytes first.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// The deadline of a link to a minion before a span.
const DIAL_MAX: Duration = Duration::from_secs(2);

type Links = Pool<Revised<MinionClient>>;

/// Carries out the replays that are due, each by itself. Never returns.
pub(crate) async fn run(repair: &Repair) {
    let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        for session in repair.sessions.due_replays().unwrap_or_default() {
            if busy.insert(session) {
                running.push(async move {
                    if let Err(error) = replay(repair, session).await {
                        tracing::debug!(%session, "a replay will be retried: {error}");
                        sleep(RETRY_INTERVAL).await;
                    }
                    session
                });
            }
        }
        let asked = timeout(RETRY_INTERVAL, repair.sessions.spans.asked.notified());
        tokio::select! {
            biased;
            Some(session) = running.next() => busy.retain(|other| *other != session),
            _ = asked => {}
        }
    }
}

/// Whether this leader reaches all minions of a block, and they can take part in its replay. A single one
/// could die with the session's machine, and all the session's open files would then wait for it.
pub(crate) async fn can_replay(repair: &Repair, block: BlockId) -> Result<bool, FsError> {
    let row = repair.reader.block(block)?;
    let row = row.ok_or(FsError::NotYourBlock(block))?;
    let links = links(repair);
    let all = row
        .replicas
        .iter()
        .map(|(minion, _)| dial(repair, &links, *minion));
    let all = timeout(DIAL_MAX, join_all(all)).await;
    Ok(all.is_ok_and(|all| all.len() > 1 && all.iter().all(Option::is_some)))
}

fn links(repair: &Repair) -> Links {
    let filesystem = repair.host.filesystem;
    Pool::new(PoolSettings {
        filesystem: Arc::new(move || Some(filesystem)),
        keyring: keyring_of(repair.minions.trust.authority().as_deref()),
        ..PoolSettings::default()
    })
}

async fn dial(repair: &Repair, links: &Links, minion: MinionId) -> Option<Revised<MinionClient>> {
    let addresses = repair
        .minions
        .roster
        .lock()
        .get(minion)?
        .registration
        .addresses
        .clone();
    let addresses = Vec::from_iter(addresses.iter().filter_map(|text| text.parse().ok()));
    let link = links.control_of(minion, &addresses).await.ok();
    link.filter(|link| !link.is_previous)
}

async fn replay(repair: &Repair, session: SessionId) -> Result<(), FsError> {
    let Some(span) = repair.reader.view_tables().row::<RedoRow>(session)? else {
        return Ok(());
    };
    let block = span.block;
    let is_recovered = redo::is_recovered(&repair.reader.view_tables(), &span)?;
    let mut records = Vec::new();
    if let Some(row) = repair.reader.block(block)? {
        let listings = fence(repair, (block, &row), is_recovered).await?;
        if repair.reader.block(block)?.map(|now| now.synced) != Some(row.synced) {
            // The session has logged more meanwhile, so the listings may have been cut off.
            return Ok(());
        }
        if listings.is_empty() {
            tracing::error!(%session, %block, "all replicas of a block are lost, with the last commits in it");
        }
        // A commit must not appear without the changes before it (R2).
        let lacks =
            |position| is_recovered && !repair.positions.has(position, repair.reader.applied());
        records = Record::all_in(block, choose(&listings), lacks);
    }
    let commits = records.len();
    repair
        .act(Act::Late(session, LateChange::Replay(block, records)))
        .await?;
    tracing::info!(%session, %block, commits, "logged the last commits of a session from its redo block");
    Ok(())
}

/// Returns the unlogged pieces of each whole replica that answers. Returns none only if all are lost.
async fn fence(
    repair: &Repair,
    (block, row): (BlockId, &BlockRow),
    is_recovered: bool,
) -> Result<Vec<Vec<Piece>>, FsError> {
    let (links, roster) = (links(repair), &repair.minions.roster);
    let kept = row
        .replicas
        .iter()
        .filter(|(_, health)| *health != ReplicaHealth::Lost);
    let mut pending = Vec::from_iter(kept.map(|(minion, _)| *minion));
    pending.retain(|minion| roster.lock().get(*minion).is_some());
    let ask = async |minion| {
        let link = dial(repair, &links, minion).await?;
        link.fence(within(ANSWER_MAX), block, row.synced).await.ok()
    };
    let ask = &ask;
    let mut answers = FuturesUnordered::from_iter(
        pending
            .iter()
            .copied()
            .map(|minion| async move { (minion, ask(minion).await) }),
    );
    let (mut listings, mut is_any_silent) = (Vec::new(), false);
    // Damage may have shortened a replica, so all live minions are heard.
    while pending
        .iter()
        .any(|one| listings.is_empty() || roster.lock().is_alive(*one))
    {
        let Ok(Some((minion, answer))) = timeout(POLL_INTERVAL, answers.next()).await else {
            continue;
        };
        pending.retain(|other| *other != minion);
        match answer {
            Some(Ok(pieces)) => listings.push(pieces),
            Some(Err(
                BlockError::NotHere(_) | BlockError::Short { .. } | BlockError::Damaged { .. },
            )) => {}
            Some(Err(BlockError::Unavailable(_) | BlockError::DiskFailed(_))) | None => {
                is_any_silent = true
            }
            // The lost end of the log may have given up these bytes.
            Some(Err(_)) => is_any_silent |= !is_recovered,
        }
    }
    match listings.is_empty() && is_any_silent {
        true => Err(FsError::Unavailable(format!(
            "no replica of block {block} answers"
        ))),
        false => Ok(listings),
    }
}

/// The pieces of the longest replica. Commits that two others lack were never acknowledged, and would leave
/// the block with one whole copy. One shorter replica proves nothing, because it may be damaged.
fn choose(listings: &[Vec<Piece>]) -> &[Piece] {
    let mut listings = Vec::from_iter(listings);
    listings.sort_by_key(|pieces| std::cmp::Reverse(pieces.len()));
    listings
        .get(usize::from(listings.len() > 2))
        .map_or(&[], |pieces| pieces)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::{checksum::Crc32c, id::InodeId, session::redo::mark, time::Timestamp};

    #[test]
    fn one_short_replica_loses_no_commit_and_one_long_one_adds_none() {
        let piece = |at| Piece {
            block_offset: at,
            len: 1,
            crc: Crc32c(0),
            inode: InodeId(2),
            file_offset: 0,
            sequence: mark(Timestamp::EPOCH, true).unwrap(),
        };
        let commits = |lengths: &[u32]| {
            let listings = lengths
                .iter()
                .map(|len| Vec::from_iter((0..*len).map(piece)));
            choose(&Vec::from_iter(listings)).len()
        };
        let lengths: [&[u32]; 5] = [&[], &[5], &[2, 5], &[5, 2, 5], &[5, 6, 5]];
        assert_eq!(lengths.map(commits), [0, 5, 5, 5, 5]);
    }
}
