//! Checks a complete index against the entries and the old versions (H10).
//!
//! Links are compared by a sum of hashes, so the check of a name needs no random read.

use super::query::is_complete;
use crate::tables::{
    damage::Damage,
    key::{EndingId, Key, LinkId, all},
    row,
    rows::{DirentRow, EndingRow, LinkRow},
    txn::{Direction, Rows},
    version::Version,
};
use dfs_proto::{checksum::mix, name::Name};
use std::ops::ControlFlow;

fn hash(id: LinkId, name: &[u8]) -> u64 {
    let parts = [
        id.inode.0,
        id.parent.0,
        id.cookie,
        id.until.unwrap_or(0).into(),
    ];
    let all = parts.into_iter().chain(name.iter().copied().map(u64::from));
    all.fold(0, |hash, part| mix(hash ^ part))
}

/// Returns the faults, or `None` once `proceed` has returned `false`. It is called for each row.
pub fn audit(
    read: &impl Rows,
    proceed: &mut dyn FnMut() -> bool,
) -> Result<Option<Vec<String>>, Damage> {
    if !is_complete(read)? {
        return Ok(Some(Vec::new()));
    }
    let (mut sum, mut lacking, mut is_wanted) = (0_u64, 0_u64, true);
    for table in [all::dirents(), all::every_link(), all::versions()] {
        read.visit(&table.prefix(), Direction::Up, &mut |key, value| {
            let entry = |value| row::decode::<DirentRow>(key, value);
            sum = sum.wrapping_add(match Key::parse(key)? {
                Key::Dirent { parent, .. } => hash(entry(value)?.link(parent, None), &[]),
                Key::Link(id) => {
                    let LinkRow { name } = row::decode(key, value)?;
                    hash(id, name.as_ref().map_or(&[], Name::as_bytes)).wrapping_neg()
                }
                Key::Version { of, until } => {
                    let Version { since, row, .. } = Version::decode(key, value)?;
                    lacking += u64::from(!read.has::<EndingRow>(EndingId { of, since, until })?);
                    match Key::parse(of)? {
                        Key::Dirent { parent, name } => {
                            hash(entry(row)?.link(parent, Some(until)), name)
                        }
                        _ => 0,
                    }
                }
                _ => unreachable!("the ranges have no other keys"),
            });
            is_wanted = is_wanted && proceed();
            Ok(match is_wanted {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        })?;
    }
    let faults = [
        (sum != 0).then(|| "the index of changes disagrees with the directory entries".to_owned()),
        (lacking > 0).then(|| format!("the index of changes lacks {lacking} of the old versions")),
    ];
    Ok(is_wanted.then(|| faults.into_iter().flatten().collect()))
}
