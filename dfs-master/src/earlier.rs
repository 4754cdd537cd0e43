//! What earlier releases have left in a master's folder and namespace. dfs-meta reads their rows and commands.

use dfs_meta::reader::Reader;
use dfs_proto::{id::InodeId, name::Name, service::INODES_PER_QUESTION_MAX};

/// This file has the hourly samples of the used space, up to version 0.5.0.
pub(crate) const USED_SPACE: &str = "used-space";
/// This file is an image that had not fully arrived.
pub(crate) const PARTIAL_IMAGE: &str = "image.new";

/// Parses a line of [`USED_SPACE`] into its time and its two sizes.
pub(crate) fn space_sample(line: &str) -> Option<(i64, (u64, u64))> {
    let mut words = line.split(' ');
    let at = words.next()?.parse().ok().filter(|at| *at > 0)?;
    Some((
        at,
        (words.next()?.parse().ok()?, words.next()?.parse().ok()?),
    ))
}

/// Finds a folder of conflicts that a mount has filled by itself, so that no row lists it.
pub(crate) fn unlisted_conflicts(reader: &Reader) -> Option<InodeId> {
    let top = reader.lookup(InodeId::ROOT, &Name::conflicts()).ok()?;
    let page = reader.readdir(top.answer.inode, 0, INODES_PER_QUESTION_MAX, true, |_| {
        false
    });
    let mut folders = page
        .ok()?
        .answer
        .entries
        .into_iter()
        .filter_map(|entry| entry.attr);
    Some(folders.find(|attr| attr.size > 0)?.inode)
}
