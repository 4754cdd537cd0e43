//! Preserves hard links: the first name of a file gets a copy, and its other names link to that.

use super::{
    entry::{Entry, Trail},
    job::{Job, cannot},
};
use crate::failure::Failure;
use dfs_client::tree::Stat;
use dfs_proto::time::Timestamp;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io::{self, Error},
    sync::Arc,
};

/// A source's device, inode and mtime. The time separates the files of a reused inode number.
type Key = (u64, u64, Timestamp);

/// A complete copy with its inode. Its lock makes the other names wait.
type Slot = Arc<Mutex<Option<(Trail, u64)>>>;

/// The copies of the sources with several names.
#[derive(Default)]
pub(super) struct Links(Mutex<HashMap<Key, Slot>>);

impl Links {
    /// Links `to` to an earlier copy of the `source`, or else lets `copy` make one.
    pub(super) fn link_or(
        &self,
        job: &Job,
        (source, to): (Stat, &Entry),
        copy: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if source.links < 2 {
            return copy();
        }
        let key = (source.device, source.inode, source.times[1]);
        let slot = self.0.lock().entry(key).or_default().clone();
        let mut first = slot.lock();
        let linked = first.as_ref().map(|(trail, inode)| link(trail, *inode, to));
        if matches!(linked, Some(Ok(()))) {
            return Ok(());
        }
        copy()?;
        *first = to.stat().ok().map(|copy| (to.trail.clone(), copy.inode));
        // A separate copy is better than none, as across a quota's border.
        job.report(
            linked
                .transpose()
                .map_err(cannot("keep the hard link", &to.shown)),
        );
        Ok(())
    }
}

fn link(trail: &Trail, inode: u64, to: &Entry) -> io::Result<()> {
    let first = trail.follow()?;
    if first.stat()?.inode != inode {
        return Err(Error::other("another file has replaced its first name"));
    }
    // A rename onto the same inode would leave the temporary name.
    if to.stat().is_ok_and(|present| present.inode == inode) {
        return Ok(());
    }
    to.place(|name| to.parent.link(&*first, name))
}
