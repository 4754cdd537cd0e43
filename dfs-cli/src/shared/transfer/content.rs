//! Copies one file. The copy gets its name last, so it appears whole or not at all. Its other hard links
//! follow.

use super::{
    attributes::{Copier, Keep, Model},
    entry::{Entry, Trail},
    job::{Job, cannot},
};
use crate::shared::failure::Failure;
use dfs_client::tree::{Draft, Source, Stat, Update, acl_of, check_regular, unless};
use dfs_proto::{attr::FileKind, time::Timestamp};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    fs::File,
    io::{self, Error, ErrorKind, Write},
    os::unix::fs::MetadataExt,
    sync::Arc,
};

/// The bytes of one read.
const PART_BYTES: u32 = 1 << 20;

/// An open source with its path.
pub(super) struct Content<'a> {
    pub(super) job: &'a Job,
    pub(super) source: Box<dyn Source>,
    pub(super) shown: &'a str,
}

impl Content<'_> {
    /// Writes all bytes to a stream, with zeros for holes.
    pub(super) fn print(mut self, mut stream: &File, shown: &str) -> Result<(), Failure> {
        // A mount and a session name their device differently, so the size and the time confirm the number.
        let (source, output) = (
            self.source.stat(),
            stream.metadata().map_err(cannot("write", shown))?,
        );
        let modified = i128::from(output.mtime()) * 1_000_000_000 + i128::from(output.mtime_nsec());
        let own = (source.inode, source.size, source.times[1].as_nanos());
        if source.size > 0 && output.is_file() && (output.ino(), output.len(), modified) == own {
            return Err(cannot("read", self.shown)(Error::other(
                "it is also the output",
            )));
        }
        let mut write = |_, bytes: &[u8]| stream.write_all(bytes).map_err(cannot("write", shown));
        self.pour(false, &mut write).map(drop)
    }

    /// Creates or replaces a file.
    pub(super) fn store(mut self, to: &Entry, copier: Copier<'_>) -> Result<(), Failure> {
        let (stat, failed) = (self.source.stat(), cannot("write", &to.shown));
        let source = Model::of(self.source.inode(), stat, copier.keep)
            .map_err(cannot("read", self.shown))?;
        let old = replaced(to, copier).map_err(failed)?;
        // The next copy of the tree removes the drafts of a killed one.
        let is_brief = to.depth > 0 && stat.size <= PART_BYTES.into();
        let is_plain = old.is_none() && copier.keep == Keep::Nothing;
        let draft = match is_plain {
            true => plain_draft(to, &source),
            false => to.parent.draft(0o600, is_brief),
        };
        let mut draft = draft.map_err(failed)?;
        let mut write = |at, bytes: &[u8]| draft.write(at, bytes).map_err(failed);
        let size = Some(self.pour(stat.stored < stat.size, &mut write)?);
        let settle = || {
            let copy = draft.inode();
            if size != Some(copy.stat()?.size) {
                copy.update(&Update {
                    size,
                    ..Update::default()
                })?;
            }
            match is_plain {
                true => Ok(()),
                false => copier.settle((copy, &to.shown), &source, old.as_ref()),
            }
        };
        draft.complete(&settle, old.is_some()).map_err(failed)?;
        self.job.check()?;
        to.name()
            .and_then(|name| draft.publish(name))
            .map_err(failed)
    }

    /// Passes each part with its offset to `write`, and returns the size.
    fn pour(
        &mut self,
        skips_holes: bool,
        mut write: impl FnMut(u64, &[u8]) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        let failed = cannot("read", self.shown);
        let mut data = 0..if skips_holes { 0 } else { u64::MAX };
        loop {
            if data.is_empty() {
                match self.source.data_from(data.end).map_err(failed)? {
                    Some(next) => data = next,
                    None => {
                        return self
                            .source
                            .size()
                            .map(|size| size.min(self.source.stat().size).max(data.end))
                            .map_err(failed);
                    }
                }
            }
            let len = u32::try_from(data.end - data.start)
                .unwrap_or(u32::MAX)
                .min(PART_BYTES);
            let bytes = self.source.read(data.start, len).map_err(failed)?;
            write(data.start, &bytes)?;
            data.start += bytes.len() as u64;
            self.job
                .progress(|progress| progress.more(bytes.len() as u64));
            if bytes.len() < len as usize {
                return Ok(data.start);
            }
            self.job.check()?;
        }
    }
}

/// A draft with the source's permissions, less the umask and those that its group or inherited ACL would widen.
fn plain_draft<'a>(to: &'a Entry, source: &Model) -> io::Result<Box<dyn Draft + 'a>> {
    let draft = to.parent.draft(source.rights.flat() & 0o777, false)?;
    let new = draft.inode().stat()?;
    let limit = source.limit(new.gid, !acl_of(draft.inode())?.is_empty()) & 0o777;
    match new.mode & 0o777 & !limit {
        0 => Ok(draft),
        // A chmod would not stop a user that has opened a named draft meanwhile.
        _ => to.parent.draft(limit, false),
    }
}

/// The regular file that the copy will replace.
fn replaced(to: &Entry, Copier { user, keep, .. }: Copier<'_>) -> io::Result<Option<Model>> {
    let inspect = || match to.stat()? {
        old if old.kind != FileKind::Symlink => {
            check_regular(old.kind)?;
            // A tree with read-only files can thus be copied again.
            if keep == Keep::Nothing || old.uid != user.uid || user.uid == 0 {
                to.parent.check_writable(to.name()?)?;
            }
            Model::of(&*to.parent.inode(to.name()?)?, old, Keep::Modes).map(Some)
        }
        _ => Ok(None),
    };
    Ok(unless(ErrorKind::NotFound, inspect())?.flatten())
}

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
