//! The directory that receives restored names.

use crate::{
    history::tree,
    tables::{
        damage::Damage,
        past::Past,
        rows::{DirentRow, InodeRow},
        txn::Rows,
    },
};
use dfs_proto::{
    id::InodeId,
    name::{LOGS, Name},
    time::Timestamp,
};

/// The directory that receives the names of a directory of the past.
#[derive(Clone, Copy, Debug)]
pub(super) struct Home {
    pub(super) directory: InodeId,
    /// Whether this plan creates it.
    pub(super) is_new: bool,
    pub(super) quota: Option<InodeId>,
    /// Whether this plan gives it a default quota for its subdirectories.
    pub(super) gets_default: bool,
    pub(super) mtime: Option<Timestamp>,
    /// The directory that has the old one's path now.
    pub(super) heir: Option<InodeId>,
}

/// Whether a name has a log beside it now that differs from the one in `directory` of a snapshot.
pub(super) fn has_newer_log(
    past: &Past<'_, impl Rows>,
    home: Home,
    directory: InodeId,
    name: &Name,
) -> Result<bool, Damage> {
    let logs = LOGS.iter().filter(|_| !home.is_new);
    for log in logs.filter_map(|end| Name::new(&[name.as_bytes(), end].concat()[..]).ok()) {
        if let Some((_, now)) = tree::present(past.read, home.directory, &log)? {
            let entry = past.row::<DirentRow>((directory, &log))?;
            let old = entry
                .map(|entry| tree::linked(past, entry.inode))
                .transpose()?
                .flatten();
            if old.is_none_or(|old| !tree::is_back(&now, &old) || old.mtime != now.mtime) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// A present directory as a target. It gets its mtime of `snapshot` back if the undo makes it whole.
pub(super) fn present(
    read: &impl Rows,
    directory: InodeId,
    snapshot: Option<u32>,
) -> Result<Home, Damage> {
    let row = read.row::<InodeRow>(directory)?;
    let old = snapshot.map(|snapshot| tree::linked(&Past { read, snapshot }, directory));
    // Earlier steps of this undo add entries, but restore the mtime.
    let has_not_gained = |old: &InodeRow| {
        row.as_ref()
            .is_some_and(|row| row.next_cookie == old.next_cookie || row.mtime == old.mtime)
    };
    Ok(Home {
        directory,
        is_new: false,
        quota: row.as_ref().and_then(|row| row.quota),
        gets_default: false,
        mtime: old
            .transpose()?
            .flatten()
            .filter(has_not_gained)
            .map(|old| old.mtime),
        heir: Some(directory),
    })
}
