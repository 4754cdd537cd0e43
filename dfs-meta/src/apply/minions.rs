//! Applies the registration, ownership and drain of minions.

use crate::{
    command::Outcome,
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::{FilesystemRow, MinionRow, NumbersRow},
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::{error::FsError, id::MinionId, minion::Registration};
use dfs_trust::IdentityId;
use std::ops::ControlFlow;

/// Returns the first unused minion id after `last`, even if that counter is too low.
fn free_number(txn: &Txn<'_>, last: u32) -> Result<MinionId, Damage> {
    let mut minion = MinionId(last.saturating_add(1));
    while txn.has::<MinionRow>(minion)? {
        minion.0 = minion.0.checked_add(1).unwrap_or(1);
    }
    Ok(minion)
}

/// Registers a minion and assigns an id to a new one. A minion that missed the reply to its first
/// registration is recognized by its disks.
pub(super) fn register(txn: &mut Txn<'_>, registration: &Registration) -> Result<Outcome, FsError> {
    if let (Some(theirs), Some(row)) = (registration.filesystem, txn.row::<FilesystemRow>(())?)
        && theirs != row.filesystem
    {
        return Err(FsError::WrongFilesystem {
            ours: row.filesystem,
            theirs,
        });
    }
    let mut numbers = txn.row::<NumbersRow>(())?.unwrap_or_default();
    let minion = match registration.minion {
        Some(minion) => minion,
        None => match by_disks(txn, registration)? {
            Some(minion) => minion,
            None => free_number(txn, numbers.minion)?,
        },
    };
    // An id above the counter was assigned in a lost log tail.
    numbers.minion = numbers.minion.max(minion.0);
    txn.put((), &numbers);
    let before = txn.row::<MinionRow>(minion)?;
    let incarnation = before.as_ref().map_or(0, |row| row.incarnation) + 1;
    let row = MinionRow {
        registration: registration.clone(),
        incarnation,
        owner: before.as_ref().and_then(|row| row.owner),
        drains: before.is_some_and(|row| row.drains),
    };
    txn.put(minion, &row);
    Ok(Outcome::Registered {
        minion,
        incarnation,
    })
}

pub(super) fn own_minion(
    txn: &mut Txn<'_>,
    minion: MinionId,
    owner: IdentityId,
) -> Result<Outcome, FsError> {
    let row = txn.row::<MinionRow>(minion)?;
    let mut row = row.ok_or(FsError::UnknownMinion(minion))?;
    row.owner = Some(owner);
    txn.put(minion, &row);
    Ok(Outcome::Done)
}

/// Starts or stops draining a minion; `None` removes the minion.
pub(super) fn drain(
    txn: &mut Txn<'_>,
    minion: MinionId,
    drains: Option<bool>,
) -> Result<Outcome, FsError> {
    let row = txn.row::<MinionRow>(minion)?;
    let row = row.ok_or(FsError::UnknownMinion(minion))?;
    match drains {
        Some(drains) => txn.put(minion, &MinionRow { drains, ..row }),
        None => txn.delete::<MinionRow>(minion),
    }
    Ok(Outcome::Done)
}

fn by_disks(txn: &Txn<'_>, registration: &Registration) -> Result<Option<MinionId>, FsError> {
    let mut found = None;
    txn.each(
        all::minions().prefix(),
        Direction::Up,
        |key, row: MinionRow| {
            let known = &row.registration.disks;
            let shares = registration
                .disks
                .iter()
                .any(|disk| known.iter().any(|other| other.disk == disk.disk));
            match key {
                Key::Minion(minion) if shares => {
                    found = Some(minion);
                    ControlFlow::Break(())
                }
                _ => ControlFlow::Continue(()),
            }
        },
    )?;
    Ok(found)
}
