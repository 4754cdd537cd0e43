//! fallocate: punches a hole in a file, or extends the file to the end of a range.
//!
//! A punch does not count as a truncation under D7: clipping a concurrent commit would lose
//! appended bytes. Such a commit cannot restore punched data either:
//! - A commit of extents references only new bytes of its session, so it acts as a later write.
//! - A commit that carries existing bytes (an inline write, or the move from inline to blocks) is
//!   conditional on the data version. Every punch advances that version.

use super::reach;
use crate::{
    blocks::{collect_garbage, commit, extents, inline, truncate},
    tables::{
        rows::{Body, InodeRow},
        txn::Txn,
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FILE_BYTES_MAX},
    change::RangeMode,
    error::FsError,
    extent::FileRange,
    id::InodeId,
    time::Timestamp,
};

/// Applies `mode` to a range, up to the extent limit of one command, and returns the offset
/// reached. Synced bytes are dropped at once, because the caller asked for that (D3).
pub fn fallocate(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    range: FileRange,
    mode: RangeMode,
    kill_privileges: bool,
) -> Result<(Attr, u64), FsError> {
    let mut row = commit::row_of(txn, inode)?;
    if range.is_empty() {
        return Err(FsError::Invalid("the range is empty".to_owned()));
    }
    if range.end > FILE_BYTES_MAX {
        return Err(FsError::FileTooLarge);
    }
    let until = match mode {
        RangeMode::Extend => range.end,
        RangeMode::Punch | RangeMode::Zero => punch(txn, now, inode, &mut row, range)?,
    };
    let grown = mode != RangeMode::Punch && until == range.end && row.size < range.end;
    if grown {
        row.size = range.end;
    }
    truncate::drop_privileges(txn, inode, &mut row, kill_privileges)?;
    match mode {
        RangeMode::Extend if !grown => row.touch(txn.moment(now)),
        RangeMode::Extend | RangeMode::Punch | RangeMode::Zero => row.modify(txn.moment(now)),
    }
    txn.put(inode, &row);
    Ok((row.attr(inode), until))
}

/// Removes a prefix of `range` from a file, up to the extent limit of one command.
fn punch(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    row: &mut InodeRow,
    range: FileRange,
) -> Result<u64, FsError> {
    let stored = row.stored;
    let until = match row.body {
        Body::Empty => range.end,
        Body::Inline => {
            let bytes = inline::read(txn, inode)?;
            inline::set(txn, inode, row, zeroed(&bytes, range));
            range.end
        }
        Body::Extents => {
            let end = reach(txn, extents::Map::of(inode, row), range)?;
            let part = FileRange { end, ..range };
            let removed = extents::remove(txn, inode, row, part)?;
            collect_garbage::note_unused(txn, now, extents::blocks_of(&removed))?;
            if extents::has_none(txn, inode, row)? {
                row.body = Body::Empty;
                row.unsynced.clear();
            }
            end
        }
    };
    extents::recount(txn, stored, row)?;
    Ok(until)
}

/// Returns the inline data with `range` zeroed. A zeroed tail is dropped, as it need not be stored.
fn zeroed(bytes: &Bytes, range: FileRange) -> Bytes {
    let len = bytes.len();
    let within = |offset: u64| usize::try_from(offset).map_or(len, |offset| offset.min(len));
    let (start, end) = (within(range.start), within(range.end));
    if end == len {
        return bytes.slice(..start);
    }
    let mut bytes = bytes.to_vec();
    bytes[start..end].fill(0);
    bytes.into()
}
