//! Range requests that need not move data: fallocate, hole punching and copy_file_range.

use super::shared::{Adapter, HeldFile, asked, done};
use crate::metrics::Verb;
use dfs_client::Error;
use dfs_proto::extent::FileRange;
use fuser::{Errno, FileHandle, INodeNo, ReplyEmpty, ReplyWrite, Request};

/// Maximum length of one copy: the reply's 32-bit limit, rounded down to pages of any size.
const COPY_BYTES_MAX: u64 = (1 << 32) - (1 << 20);

/// An offset in an open file.
pub(super) type At = (INodeNo, FileHandle, u64);

/// A decoded fallocate(2) mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wanted {
    Space { keep_size: bool },
    Zeros { keep_size: bool },
}

/// Decodes a fallocate(2) mode. Modes that shift data are not supported.
fn wanted(mode: i32) -> Option<Wanted> {
    let keep_size = mode & libc::FALLOC_FL_KEEP_SIZE != 0;
    match mode & !libc::FALLOC_FL_KEEP_SIZE {
        0 => Some(Wanted::Space { keep_size }),
        libc::FALLOC_FL_PUNCH_HOLE if keep_size => Some(Wanted::Zeros { keep_size }),
        libc::FALLOC_FL_ZERO_RANGE => Some(Wanted::Zeros { keep_size }),
        _ => None,
    }
}

/// Syncs the file if it was opened with O_SYNC.
async fn sync(held: &HeldFile) -> Result<(), Error> {
    match held.synced {
        true => held.file.fsync().await,
        false => Ok(()),
    }
}

impl Adapter {
    /// Punches a range, or checks that there is free space for it.
    pub(super) fn fallocate_range(
        &self,
        request: &Request,
        (inode, handle): (INodeNo, FileHandle),
        range: FileRange,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let asked = asked(Verb::Fallocate, inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        let Some(wanted) = wanted(mode) else {
            return reply.error(Errno::EOPNOTSUPP);
        };
        // Unlike a write, this request has no flag for clearing set-user-id.
        let kill = request.uid() != Some(0);
        let invalidator = self.invalidator.clone();
        let work = async move {
            let file = &held.file;
            match wanted {
                Wanted::Space { keep_size } => file.allocate(range, keep_size, kill).await?,
                Wanted::Zeros { keep_size } => file.punch(range, !keep_size, kill).await?,
            }
            if mode & libc::FALLOC_FL_KEEP_SIZE == 0 {
                invalidator
                    .drop_padding(asked.inode, range.end, || true)
                    .await;
            }
            sync(&held).await
        };
        self.answers.later(asked, reply, work, done);
    }

    /// Copies a range between open files. The copy may be short.
    pub(super) fn copy_range(
        &self,
        request: &Request,
        (_, source, from): At,
        (inode, handle, at): At,
        len: u64,
        reply: ReplyWrite,
    ) {
        // The kernel then copies by reading and writing.
        if self.past.holds(source) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let asked = asked(Verb::CopyFileRange, inode);
        let (Some(source), Some(held)) = (self.files.get(source), self.files.get(handle)) else {
            return reply.error(Errno::EBADF);
        };
        let kill = request.uid() != Some(0);
        let range = (from, at, len.min(COPY_BYTES_MAX));
        let (dfs, invalidator) = (self.dfs.clone(), self.invalidator.clone());
        let work = async move {
            let copied = held.file.copy_from(&source.file, range, kill).await?;
            invalidator
                .drop_padding(asked.inode, at + copied, || true)
                .await;
            // The kernel refreshes atime after a read, but not after a copy.
            let read = source.file.inode();
            if copied > 0 && source.counted && dfs.accessed(read) {
                invalidator.attributes(read);
            }
            sync(&held).await?;
            Ok(copied)
        };
        self.answers
            .later(asked, reply, work, |reply, copied: u64| {
                reply.written(u32::try_from(copied).expect("no more than was asked for"));
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallocate_modes_that_shift_data_are_refused() {
        let keep = libc::FALLOC_FL_KEEP_SIZE;
        let punch = libc::FALLOC_FL_PUNCH_HOLE;
        let zero = libc::FALLOC_FL_ZERO_RANGE;
        let space = |keep_size| Some(Wanted::Space { keep_size });
        let zeros = |keep_size| Some(Wanted::Zeros { keep_size });
        let table = [
            (0, space(false)),
            (keep, space(true)),
            (punch | keep, zeros(true)),
            (zero, zeros(false)),
            (zero | keep, zeros(true)),
            (punch, None),
            (punch | zero | keep, None),
            (libc::FALLOC_FL_COLLAPSE_RANGE, None),
            (libc::FALLOC_FL_INSERT_RANGE, None),
            (libc::FALLOC_FL_UNSHARE_RANGE | keep, None),
        ];
        for (mode, expected) in table {
            assert_eq!(wanted(mode), expected, "{mode:#x}");
        }
    }
}
