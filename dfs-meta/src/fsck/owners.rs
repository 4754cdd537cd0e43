//! Follows a table beside the scan of all inodes, so that an inode without rows there costs no lookup.
//!
//! Only a range scan reads ahead on the disk, so this one also fetches the pages for the lookups.

use crate::tables::{
    damage::Damage,
    key::{Key, KeyBytes, KeyRange},
    txn::{Direction, Rows},
};
use dfs_proto::id::InodeId;
use std::{
    collections::VecDeque,
    ops::{Bound, ControlFlow},
};

/// The rows of one scan: at most 32 MiB of inline bytes.
const ROWS_AHEAD: usize = 8192;

/// A position in a table whose keys begin with an inode.
pub(super) struct Owners {
    prefix: fn(InodeId) -> KeyBytes,
    /// The next inodes with rows.
    ahead: VecDeque<InodeId>,
    /// The rows after theirs, if there may be any.
    rest: Option<KeyRange>,
    has_skipped: bool,
}

impl Owners {
    /// Starts at the beginning of `table`, in which `prefix` selects an inode's rows.
    pub(super) fn of(table: KeyBytes, prefix: fn(InodeId) -> KeyBytes) -> Owners {
        Owners {
            prefix,
            ahead: VecDeque::new(),
            rest: Some(table.prefix()),
            has_skipped: false,
        }
    }

    /// Whether the inode has rows. The inodes must ascend from call to call.
    pub(super) fn includes(&mut self, read: &impl Rows, inode: InodeId) -> Result<bool, Damage> {
        while let Some(next) = self.peek(read)?.filter(|next| *next <= inode) {
            self.ahead.pop_front();
            if next == inode {
                return Ok(true);
            }
            self.has_skipped = true;
        }
        Ok(false)
    }

    /// Whether the table has rows of an inode that no call has named.
    pub(super) fn has_strays(mut self, read: &impl Rows) -> Result<bool, Damage> {
        Ok(self.has_skipped || self.peek(read)?.is_some())
    }

    fn peek(&mut self, read: &impl Rows) -> Result<Option<InodeId>, Damage> {
        if self.ahead.is_empty()
            && let Some(rest) = self.rest.take()
        {
            let mut found = Vec::new();
            read.visit(&rest, Direction::Up, &mut |key, _| {
                found.extend(Key::parse(key)?.versioned_inode());
                Ok(match found.len() < ROWS_AHEAD {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                })
            })?;
            found.dedup();
            if let Some(Bound::Excluded(end)) =
                found.last().map(|last| (self.prefix)(*last).prefix().to)
            {
                let from = Bound::Included(end);
                self.rest = Some(KeyRange { from, ..rest });
            }
            self.ahead = found.into();
        }
        Ok(self.ahead.front().copied())
    }
}
