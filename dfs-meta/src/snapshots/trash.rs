//! The trash: unlisted snapshots from just before removals, so that an undo also returns young files (H11).
//!
//! The applier makes a removal claim a snapshot, so a deferred removal needs no round trip. A process claims
//! one before its first removal, because a tree must return from one instant. It claims another for a file
//! that this one lacks.
//!
//! Each origin has a share of the rate and the room, so that a build exhausts only its own. Within it, a
//! removal that differs from a flood in its command, directory or name has a higher limit, and its claim is
//! displaced later.

use super::{take::take_whole, tree};
use crate::tables::{
    damage::Damage,
    level::{self, Level},
    rows::{Claim, DirentRow, EpochTimesRow, InodeRow, NumbersRow, SnapshotsRow, TrashRow},
    snapshot::SnapshotView,
    txn::{Rows, Txn},
};
use dfs_proto::{
    change::{Remover, RemoverKind},
    id::{InodeId, SessionId},
    name::Name,
    service::Retention,
    time::Timestamp,
};
use std::{cmp::Reverse, collections::BTreeMap};

/// A stamp has 31 bits. The numbers above this one last five centuries of minutes.
const NUMBER_MAX: u32 = 7 << 28;
/// A claim ends with this many later listed snapshots at the earliest, so it lasts a whole interval.
const LATER_MIN: usize = 2;
/// The origin of all replacements, so that they do not use up the rate of a user's removals.
const REPLACING: u16 = 0;

/// The row.
pub fn row(read: &impl Rows) -> Result<TrashRow, Damage> {
    Ok(read.row(())?.unwrap_or_default())
}

/// Opens or closes the trash. Closing empties it. The first call begins format level 9.
pub(super) fn set_open(txn: &mut Txn<'_>, now: Timestamp, is_open: bool) -> Result<(), Damage> {
    if !txn.has::<EpochTimesRow>(())? {
        let epoch = txn.row::<NumbersRow>(())?.unwrap_or_default().epoch;
        txn.put((), &EpochTimesRow(vec![(epoch, now)]));
    }
    let kept = Some(row(txn)?).filter(|_| is_open).unwrap_or_default();
    txn.put((), &TrashRow { is_open, ..kept });
    Ok(())
}

/// The claimed snapshots that stay. Each lasts as long as a minute snapshot of its age.
pub(super) fn retained(
    read: &impl Rows,
    history: &SnapshotsRow,
    retention: Retention,
) -> Result<Vec<u32>, Damage> {
    let mut listed = history.snapshots.iter().rev().filter(|one| !one.is_base);
    let oldest = listed.nth(usize::from(retention.minutes).max(LATER_MIN) - 1);
    let stays = |number: &u32| {
        retention != Retention::NONE && oldest.is_none_or(|oldest| *number >= oldest.number)
    };
    let claims = row(read)?.claims.into_iter();
    Ok(claims.map(|claim| claim.snapshot).filter(stays).collect())
}

/// Renews the rate of the origins that have claimed the snapshot of an undo. Builds undo nothing.
pub(super) fn refund(txn: &mut Txn<'_>, snapshot: u32) -> Result<(), Damage> {
    if let Some(mut trash) = txn.row::<TrashRow>(())? {
        let used = trash
            .claims
            .iter()
            .filter(|claim| claim.snapshot == snapshot);
        let origins = Vec::from_iter(used.map(|claim| claim.origin));
        let claims = trash
            .claims
            .iter_mut()
            .filter(|claim| origins.contains(&claim.origin));
        claims.for_each(|claim| claim.charged = None);
        txn.put((), &trash);
    }
    Ok(())
}

/// Whether a snapshot has an entry as it is now, apart from the effects of other removals.
fn has(
    txn: &Txn<'_>,
    snapshot: Option<u32>,
    entry: (InodeId, &Name),
    (inode, row): (InodeId, &InodeRow),
) -> Result<bool, Damage> {
    let since = txn.since::<DirentRow>(entry)?;
    let Some(snapshot) = snapshot.filter(|snapshot| *snapshot >= since) else {
        return Ok(false);
    };
    let state = |row: &InodeRow| {
        let content = (!row.is_directory()).then_some((row.data_version, row.mtime));
        (content, row.mode, row.uid, row.gid)
    };
    Ok(txn.since::<InodeRow>(inode)? <= snapshot
        || tree::linked(
            &SnapshotView {
                read: txn,
                snapshot,
            },
            inode,
        )?
        .is_some_and(|old| state(&old) == state(row)))
}

/// Whether a process's `own` claim serves for a further entry.
fn serves(
    txn: &Txn<'_>,
    own: &Claim,
    entry: (InodeId, &Name),
    found: (InodeId, &InodeRow),
) -> Result<bool, Damage> {
    // A database that is being written must return from the same instant as its log.
    let is_log = dfs_proto::name::LOGS
        .iter()
        .any(|end| entry.1.as_bytes().ends_with(end));
    let is_old = txn.since::<DirentRow>(entry)? <= own.snapshot;
    Ok(found.1.mtime >= own.began && (is_old || is_log)
        || has(txn, Some(own.snapshot), entry, found)?)
}

fn digest(name: &Name) -> u16 {
    let add = |sum: u16, byte: &u8| sum.wrapping_mul(31).wrapping_add((*byte).into());
    name.as_bytes().iter().fold(0, add)
}

/// Whether the rate has cost the undo of a name a file of its `remover`, or a later file of that name.
pub(super) fn lacks_at(
    read: &impl Rows,
    remover: &Remover,
    (parent, name): (InodeId, &Name),
) -> Result<bool, Damage> {
    let is_later = |one: &Claim| one.entry == (parent, digest(name)) && one.began > remover.began;
    Ok(row(read)?
        .refused
        .iter()
        .any(|one| one.is_of(remover) || is_later(one)))
}

/// Whether the rate has cost a name a file from the time of its replacement on.
pub(super) fn lacks_since(
    read: &impl Rows,
    replaced: Timestamp,
    (parent, name): (InodeId, &Name),
) -> Result<bool, Damage> {
    let is_later = |one: &Claim| one.entry == (parent, digest(name)) && one.began >= replaced;
    Ok(row(read)?.refused.iter().any(is_later))
}

/// The directories in which the rate has cost a command a file.
pub(super) fn lacks_in(read: &impl Rows, command: u64) -> Result<Vec<InodeId>, Damage> {
    let refused = row(read)?.refused.into_iter();
    Ok(refused
        .filter(|one| one.command == command)
        .map(|one| one.entry.0)
        .collect())
}

/// Claims a snapshot with an entry that a draft of `dfs put` or `dfs get` is about to replace. The draft's name
/// is the only sign of these commands, because they may rename through a mount.
pub fn before_rename(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    (parent, name): (InodeId, &Name),
    replaced: (InodeId, &Name),
) -> Result<(), Damage> {
    if name.is_draft()
        && level::has(txn, Level::TRASHING_RENAME)?
        && let Some((_, draft)) = tree::present(txn, parent, name)?
    {
        let remover = Remover {
            // The origin takes the place of the low bits, so the session's counter moves up.
            command: Remover::with_origin(session.0.swap_bytes(), REPLACING),
            began: now,
            uid: draft.uid,
            kind: RemoverKind::Tool,
            program: String::new(),
        };
        before_removal(txn, now, replaced, &remover)?;
    }
    Ok(())
}

/// Claims a snapshot with an entry that is about to be removed, if its remover has rate left.
pub fn before_removal(
    txn: &mut Txn<'_>,
    now: Timestamp,
    entry @ (parent, name): (InodeId, &Name),
    remover: &Remover,
) -> Result<(), Damage> {
    // Compilers, editors and databases remove their own temporary files.
    if remover.kind == RemoverKind::Writer {
        return Ok(());
    }
    let found = tree::present(txn, parent, name)?;
    if let (Some((claim, lasting)), Some((inode, row))) = (txn.trashed, &found)
        && claim.is_of(remover)
        && has(txn, lasting, entry, (*inode, row))?
    {
        return Ok(());
    }
    let mut trash = row(txn)?;
    let Some((inode, row)) = found.filter(|(_, row)| trash.is_open && !row.is_excluded()) else {
        return Ok(());
    };
    let history = txn.row::<SnapshotsRow>(())?.unwrap_or_default();
    trash
        .claims
        .retain(|one| history.newest_in(one.snapshot..one.snapshot + 1).is_some());
    let listed = history.snapshots.iter().rfind(|one| !one.is_base);
    let needed = trash
        .claims
        .iter()
        .rfind(|one| one.is_needed && one.command == remover.command);
    let lasting = listed
        .map(|one| one.number)
        .max(needed.map(|one| one.snapshot));
    let is_needed = !has(txn, lasting, entry, (inode, &row))?;
    match trash.claims.iter_mut().rfind(|one| one.is_of(remover)) {
        Some(own) if !is_needed => {
            txn.trashed = Some((*own, lasting));
            return Ok(());
        }
        Some(own) if serves(txn, own, entry, (inode, &row))? => own.is_needed = true,
        _ => {
            let mut claim = Claim {
                snapshot: txn.era()?.next,
                origin: (remover.uid, remover.origin()),
                command: remover.command,
                began: remover.began,
                entry: (parent, digest(name)),
                charged: Some(now.seconds),
                is_needed,
            };
            // A long forget stops the expiry of displaced snapshots.
            let unlisted = history.snapshots.iter().filter(|one| one.is_base).count();
            let has_room = unlisted < 4 * CLAIMS_MAX && claim.snapshot < NUMBER_MAX;
            if history.retention == Retention::NONE {
                return Ok(());
            } else if has_room && admit(&mut trash.claims, &claim, now) {
                claim.snapshot = take_whole(txn, now, true)?;
                trash.claims.push(claim);
            } else if is_needed {
                note_refusal(&mut trash.refused, claim);
            } else {
                return Ok(());
            }
        }
    }
    txn.put((), &trash);
    Ok(())
}

/// The most claims, and the most of one origin.
const CLAIMS_MAX: usize = 384;
const OF_ORIGIN_MAX: usize = 96;
/// The period of the rates. No claim is displaced within it.
const PERIOD_SECONDS: u64 = 60;
/// An origin's claims in one period that may have at least 0, 1, 2 and 3 traits of a new one.
const RATES: [usize; 4] = [64, 48, 32, 16];
/// An origin's rate for claims that no file needs yet.
const RATE_MIN: usize = 8;
/// The rate of all origins. None takes more than it leaves, so some is left for a newcomer.
const RATE_OF_ALL: usize = 256;
/// The refusals that are recorded.
const REFUSED_MAX: usize = 64;

/// The number of traits that two claims share.
fn likeness(a: &Claim, b: &Claim) -> usize {
    let traits = [
        a.command == b.command,
        a.entry.0 == b.entry.0,
        a.entry.1 == b.entry.1,
    ];
    traits.into_iter().map(usize::from).sum()
}

/// Decides whether a `new` claim may be made, and displaces another if it needs the room.
fn admit(claims: &mut Vec<Claim>, new: &Claim, now: Timestamp) -> bool {
    let is_recent = |one: &Claim| {
        one.charged
            .is_some_and(|at| at.abs_diff(now.seconds) < PERIOD_SECONDS)
    };
    let of = |origin| claims.iter().filter(move |one| one.origin == origin);
    let alike = |traits| {
        of(new.origin)
            .filter(|one| is_recent(one) && likeness(one, new) >= traits)
            .count()
    };
    let left = RATE_OF_ALL.saturating_sub(claims.iter().filter(|one| is_recent(one)).count());
    if alike(0) >= left
        || !new.is_needed && alike(0) >= RATE_MIN
        || (0..).zip(RATES).any(|(traits, rate)| alike(traits) >= rate)
    {
        return false;
    }
    let is_own_full = of(new.origin).count() >= OF_ORIGIN_MAX;
    if !is_own_full && claims.len() < CLAIMS_MAX {
        return true;
    }
    let mut counts = BTreeMap::new();
    for one in claims.iter().chain([new]) {
        *counts.entry(one.origin).or_insert(0_usize) += 1;
    }
    let may_yield = |one: &Claim| !is_recent(one) && counts[&one.origin] >= counts[&new.origin];
    let rank = |at: &usize| {
        let one = &claims[*at];
        let likeness: usize = of(one.origin).map(|other| likeness(one, other)).sum();
        (counts[&one.origin], !one.is_needed, likeness, Reverse(*at))
    };
    let displaced = (0..claims.len())
        .filter(|at| may_yield(&claims[*at]))
        .max_by_key(rank);
    displaced.map(|at| claims.remove(at)).is_some()
}

/// Records a refusal in place of its process's last one. A flood displaces its own records.
fn note_refusal(refused: &mut Vec<Claim>, new: Claim) {
    refused.retain(|one| (one.command, one.began) != (new.command, new.began));
    refused.push(new);
    if refused.len() > REFUSED_MAX {
        let count = |at: &usize| {
            refused
                .iter()
                .filter(|one| one.origin == refused[*at].origin)
                .count()
        };
        let oldest = (0..REFUSED_MAX).rev().max_by_key(count);
        refused.remove(oldest.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::id::InodeId;

    /// Tries a claim with an origin, a command, a directory and a name.
    fn claim(
        claims: &mut Vec<Claim>,
        seconds: u16,
        [origin, command, directory, name]: [u16; 4],
    ) -> Option<Claim> {
        let began = Timestamp {
            seconds: seconds.into(),
            nanos: 0,
        };
        let new = Claim {
            snapshot: 0,
            origin: (0, Some(origin)),
            command: command.into(),
            began,
            entry: (InodeId(directory.into()), name),
            charged: Some(began.seconds),
            is_needed: true,
        };
        admit(claims, &new, began).then(|| claims.push(new))?;
        Some(new)
    }

    #[test]
    fn three_builds_leave_a_person_the_whole_rate() {
        let claims = &mut Vec::new();
        (1..900).for_each(|n| _ = claim(claims, 0, [1 + n % 3, n, 0, n]));
        assert!((0..48).all(|n| claim(claims, 0, [0, n, 0, n]).is_some()));
    }

    #[test]
    fn a_flood_takes_neither_the_rate_nor_the_room_of_a_removal_that_differs() {
        let floods: [fn(u16) -> [u16; 4]; 5] = [
            |n| [1, n, n, n],
            |n| [1 + n % 12, n, 0, n],
            |n| [0, 1, 0, n],
            |n| [0, n, 1, n],
            |_| [0, 0, 0, 1],
        ];
        for flood in floods {
            let (mut claims, mut persons, mut admitted) = (Vec::new(), Vec::new(), 0);
            for n in 1..4800 {
                admitted += claim(&mut claims, n / 10, flood(n)).iter().count();
                if n % 1100 == 0 {
                    persons.push(claim(&mut claims, n / 10, [0; 4]).expect("has rate"));
                }
                assert!(claims.len() <= CLAIMS_MAX);
            }
            assert!(
                persons.iter().all(|one| claims.contains(one)),
                "{:?}",
                flood(9)
            );
            assert!((claims.len() + 1..8 * CLAIMS_MAX).contains(&admitted));
        }
    }
}
