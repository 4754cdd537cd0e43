//! Copies one file. The copy gets its name last, so it appears whole or not at all.

use super::{
    job::{Job, cannot},
    tree::{Entry, Source, Stat, Update, check_regular, for_other_group, unless},
};
use crate::failure::Failure;
use dfs_proto::{
    attr::{FileKind, SET_GROUP, SET_USER},
    service::User,
};
use std::{
    fs::File,
    io::{self, ErrorKind, Write},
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
        let mut write = |_, bytes: &[u8]| stream.write_all(bytes).map_err(cannot("write", shown));
        self.pour(false, &mut write).map(drop)
    }

    /// Creates or replaces a file. With `preserves`, it gets the source's mode and times.
    pub(super) fn store(mut self, to: &Entry, user: &User, preserves: bool) -> Result<(), Failure> {
        let (source, failed) = (self.source.stat(), cannot("write", &to.shown));
        let old = replaced(to, user, preserves).map_err(failed)?;
        let mode = old.as_ref().map_or(source.mode & 0o777, |_| 0o600);
        // The next copy of the tree removes the drafts of a killed one.
        let is_brief = to.depth > 0 && source.size <= PART_BYTES.into();
        let mut draft = to.parent.draft(mode, is_brief).map_err(failed)?;
        let mut write = |at, bytes: &[u8]| draft.write(at, bytes).map_err(failed);
        let size = self.pour(source.stored < source.size, &mut write)?;
        let new = draft.stat().map_err(failed)?;
        let mut update = attributes(
            user,
            preserves.then_some(source),
            old.as_ref().map(|old| old.0),
            new,
        );
        (update.size, update.acl) = ((new.size != size).then_some(size), old.map(|old| old.1));
        draft
            .complete(&update, update.acl.is_some())
            .map_err(failed)?;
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

/// The regular file that the copy will replace, with its access-control list.
fn replaced(to: &Entry, user: &User, preserves: bool) -> io::Result<Option<(Stat, bytes::Bytes)>> {
    let inspect = || match to.stat()? {
        old if old.kind != FileKind::Symlink => {
            check_regular(old.kind)?;
            // A tree with read-only files can thus be copied again.
            if !preserves || old.uid != user.uid || user.uid == 0 {
                to.parent.check_writable(to.name()?)?;
            }
            Ok(Some((old, to.parent.acl(to.name()?)?)))
        }
        _ => Ok(None),
    };
    Ok(unless(ErrorKind::NotFound, inspect())?.flatten())
}

/// The attributes for the `new` file: those of a preserved `source`, or else those of the `old` file. Pure.
fn attributes(user: &User, source: Option<Stat>, old: Option<Stat>, new: Stat) -> Update {
    let is_member = |gid| user.uid == 0 || user.is_in(gid);
    let uid = old
        .map(|old| old.uid)
        .filter(|uid| *uid != 0 && user.uid == 0);
    let gid = old
        .map(|old| old.gid)
        .filter(|gid| *gid != new.gid && is_member(*gid));
    let (owner, group) = (uid.unwrap_or(new.uid), gid.unwrap_or(new.gid));
    let mode = match (source, old) {
        (Some(source), _) if (source.uid, source.gid) == (owner, group) && is_member(group) => {
            source.mode
        }
        (Some(source), _) => source.mode & !(SET_USER | SET_GROUP),
        (None, Some(old)) if old.gid == group => old.mode & 0o777,
        (None, Some(old)) => for_other_group(old.mode),
        (None, None) => new.mode,
    };
    Update {
        uid,
        gid,
        mode: (mode != new.mode || old.is_some()).then_some(mode),
        times: source.map(|source| source.times),
        ..Update::default()
    }
}
