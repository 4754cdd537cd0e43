//! Builds the index from the rows that are older than it.

use crate::tables::{
    damage::Damage,
    key::{EndingId, Key, all},
    row,
    rows::{DirentRow, EndingRow, IndexRow, LinkRow, ListingRow},
    txn::{Read, Rows, Txn},
    version::Version,
};
use bytes::Bytes;
use std::ops::Bound;

/// The rows that one command indexes. All masters must agree on it. Tests interleave more changes.
const ROWS_MAX: usize = if cfg!(test) { 16 } else { 512 };

/// Begins the index, or continues to fill it. Existing links go first, because they may be wrong.
pub(crate) fn fill(txn: &mut Txn<'_>) -> Result<(), Damage> {
    let era = txn.era()?;
    let mut index = txn.row(())?.unwrap_or(IndexRow {
        from: era.newest.filter(|_| era.is_unchanged).unwrap_or(era.next),
        filling: Some(Bytes::new()),
        turnover: (0, 0),
    });
    let Some(next) = index.filling.take() else {
        return Ok(());
    };
    txn.set_index(&index);
    let (tables, mut left) = (
        [all::every_link(), all::dirents(), all::versions()],
        ROWS_MAX,
    );
    let begun = tables.iter().position(|table| next.starts_with(table));
    for table in &tables[begun.unwrap_or(0)..] {
        let mut range = table.prefix();
        if next.starts_with(table) {
            range.from = Bound::Included(Key::parse(&next)?.bytes());
        }
        while let Some((key, value)) = txn.take_first(&mut range)? {
            if left == 0 {
                index.filling = Some(Bytes::copy_from_slice(&key));
                txn.set_index(&index);
                return Ok(());
            }
            left -= 1;
            match Key::parse(&key)? {
                Key::Link(id) => txn.delete::<LinkRow>(id),
                Key::Dirent { parent, .. } => {
                    let entry: DirentRow = row::decode(&key, &value)?;
                    txn.put(entry.link(parent, None), &LinkRow { name: None });
                }
                Key::Version { of, until } => {
                    txn.index_version(Key::parse(of)?, until, Version::decode(of, &value)?)?;
                }
                _ => unreachable!("the ranges have no other keys"),
            }
        }
    }
    Ok(())
}

/// Has a faulty index filled again. It no longer serves comparisons with the existing snapshots.
pub fn rebuild(txn: &mut Txn<'_>) -> Result<(), Damage> {
    if let Some(mut index) = txn.row::<IndexRow>(())? {
        (index.from, index.filling) = (txn.era()?.next, Some(Bytes::new()));
        txn.set_index(&index);
    }
    Ok(())
}

/// Leaves a nameless ending for each replaced entry among these versions, which are about to be
/// forgotten. Its successor has inherited the cookie, so nothing else shows that it is new.
pub(crate) fn note_forgotten(txn: &mut Txn<'_>, keys: &[Bytes]) -> Result<(), Damage> {
    if !txn.has::<IndexRow>(())? {
        return Ok(());
    }
    for key in keys {
        if let Key::Version { of, until } = Key::parse(key)?
            && let Key::Dirent { parent, .. } = Key::parse(of)?
            && let Some(value) = txn.value(key)?
        {
            let Version { since, row, .. } = Version::decode(key, value)?;
            let DirentRow { cookie, .. } = row::decode(of, row)?;
            if txn.has::<ListingRow>((parent, cookie))? {
                let of = &Key::Listing { parent, cookie }.bytes();
                txn.put(EndingId { of, since, until }, &EndingRow);
            }
        }
    }
    Ok(())
}
