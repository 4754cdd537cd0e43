//! Tracks the threads whose call has met a removed inode, so that the kernel's only retry succeeds.
//!
//! Another mount can remove a file between a lookup and its use. After ESTALE, the kernel looks up the
//! whole path once more. The mount pins the files that these lookups find. A directory was empty at its
//! removal, so ENOENT is right for it.

pub(crate) mod detours;

use bytes::Bytes;
use dfs_client::{Error, Program};
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    id::InodeId,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;

const THREADS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// The lookups that count as part of a retry. No request announces its end.
const LOOKUPS_MAX: u32 = 512;

/// A call has two paths, and the kernel may look up each last name twice.
const FILES_MAX: u32 = 6;

#[derive(Debug, Default)]
struct Retry {
    lookups: u32,
    files: u32,
    /// The inodes that the retry cannot have taken from a stale entry, with the targets of symbolic links.
    current: Vec<(InodeId, Option<Bytes>)>,
}

/// The retries by thread. All callers that the mount cannot see are thread 0.
#[derive(Debug)]
pub(crate) struct Retries(Mutex<LruCache<u32, Retry>>);

impl Default for Retries {
    fn default() -> Retries {
        Retries(Mutex::new(LruCache::new(THREADS_MAX)))
    }
}

/// The thread of the current request.
pub(crate) fn thread() -> u32 {
    Program::current().map_or(0, |program| program.id)
}

impl Retries {
    /// Whether the current request may belong to a retry.
    pub(crate) fn is_running(&self) -> bool {
        self.0.lock().contains(&thread())
    }

    /// Returns the error for a request that has found `inode` removed. `kind` is its last known kind.
    pub(crate) fn refusal(&self, inode: InodeId, kind: Option<FileKind>) -> Error {
        let mut all = self.0.lock();
        let is_current = |retry: &Retry| retry.current.iter().any(|(one, _)| *one == inode);
        if kind == Some(FileKind::Directory) && all.get(&thread()).is_some_and(is_current) {
            return FsError::NotFound.into();
        }
        all.put(
            thread(),
            Retry {
                current: vec![(inode, None)],
                ..Retry::default()
            },
        );
        FsError::Stale(inode).into()
    }

    /// Records the result of a lookup.
    pub(crate) fn note(&self, found: Option<&Attr>, target: Option<Bytes>) {
        let (mut all, thread) = (self.0.lock(), thread());
        let Some(retry) = all.get_mut(&thread) else {
            return;
        };
        retry.lookups += 1;
        retry.files +=
            u32::from(thread != 0 && found.is_some_and(|attr| attr.kind == FileKind::File));
        retry.current.extend(found.map(|attr| (attr.inode, target)));
        if retry.lookups >= LOOKUPS_MAX || retry.files >= FILES_MAX {
            all.pop(&thread);
        }
    }

    /// The target of a symbolic link that the retry has found.
    pub(crate) fn target(&self, link: InodeId) -> Option<Bytes> {
        let all = self.0.lock();
        let mut found = all.peek(&thread())?.current.iter();
        found.rfind(|(one, _)| *one == link)?.1.clone()
    }
}
