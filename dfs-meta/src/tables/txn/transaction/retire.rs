//! Decides whether a change of a row must save an old version.
//!
//! An inode without links keeps the stamp of the change that removed its last name. That stamp is the
//! first snapshot that omits the inode, so its further writes cost no space in later snapshots.
//!
//! A file under `--snapshots none` leaves the snapshots that have its present inode when it changes.
//! It stays in those up to the newest whole one, which a name, a clone or a backup has pinned (H7).

use crate::tables::{
    damage::Damage,
    key::{Key, KeyRange},
    row,
    rows::{InodeRow, PinsRow},
    txn::read::{Direction, Read, Rows},
    version::{Version, unstamped},
};
use std::ops::ControlFlow;

/// The effect of a change on the present row.
pub(super) enum Fate {
    /// No snapshot shows a difference, so the row keeps its stamp.
    Stays { since: u32 },
    /// No retained snapshot contains the row.
    Dropped,
    /// The row leaves the snapshots that contain it.
    Withdrawn { since: u32 },
    /// The row becomes an old version.
    Saved {
        since: u32,
        until: u32,
        row: Vec<u8>,
    },
}

/// Decides the fate of the row at `key`, which becomes `new` or is removed.
pub(super) fn fate(
    read: &impl Read,
    key: Key<'_>,
    new: Option<&[u8]>,
    (newest, next): (u32, u32),
) -> Result<Fate, Damage> {
    let bytes = key.bytes();
    let Some((since, old)) = read.value(&bytes)?.map(unstamped) else {
        return Ok(Fate::Dropped);
    };
    if since > newest {
        return Ok(Fate::Dropped);
    }
    if new == Some(old) {
        return Ok(Fate::Stays { since });
    }
    let until = match key {
        Key::Inode(_) => {
            let old: InodeRow = row::decode(&bytes, old)?;
            let new = new.map(|new| row::decode::<InodeRow>(&bytes, new));
            match new.transpose()? {
                Some(new) if old.looks_like(&new) || (old.links, new.links) == (0, 0) => {
                    return Ok(Fate::Stays { since });
                }
                _ if old.links == 0 => return Ok(Fate::Dropped),
                _ if old.is_excluded() => after_whole(read)?,
                _ => next,
            }
        }
        _ => hidden_from(read, key, newest)?.unwrap_or(next),
    };
    Ok(match since < until {
        true => Fate::Saved {
            since,
            until,
            row: old.to_vec(),
        },
        false => Fate::Withdrawn { since },
    })
}

/// The old version of `key` in the `newest` snapshot, to be saved again with another end.
pub(super) fn last_saved(read: &impl Read, key: Key<'_>, newest: u32) -> Result<Fate, Damage> {
    let (of, mut found) = (key.bytes(), Fate::Dropped);
    let later = KeyRange::after(
        of.own_versions(),
        Key::Version {
            of: &of,
            until: newest,
        },
    );
    read.visit(&later, Direction::Up, &mut |key, value| {
        let Version { since, row, .. } = Version::decode(key, value)?;
        if let Key::Version { until, .. } = Key::parse(key)?
            && since <= newest
        {
            let row = row.to_vec();
            found = Fate::Saved { since, until, row };
        }
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// The number after the newest whole snapshot, or 0.
fn after_whole(read: &impl Read) -> Result<u32, Damage> {
    let whole = read
        .row::<PinsRow>(())?
        .and_then(|pins| pins.newest_whole());
    Ok(whole.map_or(0, |number| number + 1))
}

/// The first snapshot that omits the inode of a row, if the inode has no links or no past.
fn hidden_from(read: &impl Read, key: Key<'_>, newest: u32) -> Result<Option<u32>, Damage> {
    let Some(inode) = key.versioned_inode().map(|inode| Key::Inode(inode).bytes()) else {
        return Ok(None);
    };
    let Some(value) = read.value(&inode)? else {
        return Ok(None);
    };
    let (row, since) = (row::decode::<InodeRow>(&inode, value)?, unstamped(value).0);
    let versions = inode.own_versions().prefix();
    if row.is_excluded() {
        let until = after_whole(read)?;
        if row.links > 0 && since < until {
            return Ok(Some(until));
        }
        let mut last = 0;
        read.visit(&versions, Direction::Down, &mut |key, _| {
            if let Key::Version { until, .. } = Key::parse(key)? {
                last = until;
            }
            Ok(ControlFlow::Break(()))
        })?;
        return Ok(Some(last));
    }
    if row.links > 0 && since <= newest {
        return Ok(None);
    }
    // Without a version of its own, the inode is expired, forgotten or evicted in every snapshot.
    Ok(match read.any(versions)? {
        true => (row.links == 0).then_some(since),
        false => Some(0),
    })
}
