//! Periodic space checks: the master's own disk, outstanding grants, open blocks on full disks.

use super::{
    capacity::{LAST_BLOCK_BYTES, Tier, writable},
    room::Room,
    state::SpaceState,
};
use dfs_meta::reader::BlockRow;
use dfs_proto::{error::FsError, service::MemberState, session::Event};
use std::time::Duration;

/// Resizes the reserve file, and switches read-only mode on or off.
pub(crate) async fn watch_disk(space: &SpaceState) -> Result<(), FsError> {
    measure_disk(space)?;
    let reserve = *space.reserve.lock();
    let held = reserve.resized(&space.host.disk).await.map_err(of_disk)?;
    space.reserve.lock().set_held(held);
    Ok(())
}

fn of_disk(error: impl std::fmt::Display) -> FsError {
    FsError::Unavailable(format!("the master's disk: {error}"))
}

fn measure_disk(space: &SpaceState) -> Result<(), FsError> {
    let room = Room::of(&space.host);
    let mut reserve = space.reserve.lock();
    let before = reserve.read_only();
    let watched = room.map(|room| reserve.measure(room));
    let of_group = is_majority_full(space, reserve.is_full());
    reserve.set_of_group(of_group);
    let after = reserve.read_only();
    drop(reserve);
    if after && !before {
        // A deferred change could not be refused any more.
        let release = Event::Drain { release: true };
        space.sessions.table.lock().broadcast(&release);
    }
    match (before, after) {
        (false, true) => tracing::error!(
            "the disk of the master is full: the file system is read-only. Delete files, or make \
             space on the disk with the master's data"
        ),
        (true, false) => tracing::info!("the disk of the master has space again: writable"),
        _ => {}
    }
    watched.map_err(of_disk)
}

/// Whether the leader's disk is full while a majority has space, so that the leader is about to hand over.
pub(crate) fn is_full_alone(space: &SpaceState) -> Result<bool, FsError> {
    measure_disk(space)?;
    let reserve = space.reserve.lock();
    Ok(reserve.is_full() && !reserve.read_only())
}

/// Whether commits depend on a voter with a full disk; `None` for a lone voter.
fn is_majority_full(space: &SpaceState, is_full: bool) -> Option<bool> {
    let group = &space.host.group;
    let membership = group.has_several_voters().then(|| group.membership())?;
    let votes = |state: &MemberState| {
        membership
            .voters
            .contains(&state.member)
            .then_some(state.is_full)
    };
    let mut disks: Vec<bool> = group.peers.answering(votes).into_iter().flatten().collect();
    disks.push(is_full);
    let with_space = disks.iter().filter(|is_full| !**is_full).count();
    Some(disks.contains(&true) && with_space < membership.majority())
}

/// Drops the grants of ended and dormant sessions, and recalls grants that the disks no longer cover.
pub(crate) fn review_grants(space: &SpaceState, now: Duration) {
    let mut ended = space.grants.lock().sessions();
    ended.retain(|session| {
        let table = space.sessions.table.lock();
        !table.is_open(*session) || table.is_dormant(*session, now)
    });
    let copies = space.minions.copies(None);
    let read_only = space.reserve.lock().read_only();
    let free = match read_only {
        true => 0,
        false => writable(&space.minions.roster.lock(), copies, Tier::Growth),
    };
    space.with_grants(|grants| {
        ended.iter().for_each(|session| grants.end(*session));
        grants.tick(free, copies.wanted, now);
    });
}

/// Whether an open block should be sealed: it grows on a full minion, or writers need space and
/// only sealed blocks release their garbage.
pub(crate) fn needs_seal(space: &SpaceState, row: &BlockRow) -> bool {
    if space.grants.lock().is_short(space.now()) {
        return true;
    }
    let roster = space.minions.roster.lock();
    let mut members = row
        .replicas
        .iter()
        .filter_map(|(minion, _)| roster.get(*minion));
    members.any(|member| member.largest_free() < LAST_BLOCK_BYTES)
}
