//! The calls that the kernel repeats after ESTALE: those that have met a removed inode, and those that must
//! wait outside its locks.
//!
//! Another mount can remove a file between a lookup and its use. After ESTALE, the kernel looks up the
//! whole path once more. The mount pins the files that these lookups find. A directory was empty at its
//! removal, so ENOENT is right for it.
//!
//! A rename, link or creation may have to wait for stalled changes. The kernel locks its directories, and for
//! a rename between two directories also all other such renames. After ESTALE it unlocks, and resolves the
//! paths once more. The mount delays a request of that resolution.

use bytes::Bytes;
use dfs_client::{Dfs, Error, Naming, Program};
use dfs_host::procfs;
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    id::InodeId,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{fs, io::ErrorKind, num::NonZeroUsize};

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

const DETOURS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// The change that each thread repeats, and whether it has waited.
#[derive(Debug)]
pub(crate) struct Detours(Mutex<LruCache<u32, (Naming, bool)>>);

impl Default for Detours {
    fn default() -> Detours {
        let mut threads = LruCache::unbounded();
        threads.resize(DETOURS_MAX);
        Detours(Mutex::new(threads))
    }
}

impl Detours {
    /// Returns once the current change must get ESTALE.
    pub(crate) async fn begin(&self, dfs: &Dfs, names: &Naming) {
        dfs.until_naming_stalls(names).await;
        // A thread of the kernel does not repeat its call, and unseen callers share one id.
        let program = format!("/proc/{}/exe", thread()).into();
        let error = procfs::aside(program, |link| fs::read_link(link).err()).flatten();
        if error.is_some_and(|error| error.kind() == ErrorKind::NotFound) {
            return std::future::pending().await;
        }
        self.0.lock().put(thread(), (names.clone(), false));
    }

    /// The wait of the current request, if it is the first one after that error.
    pub(crate) fn wait(&self, dfs: &Dfs) -> Option<impl Future<Output = ()> + use<>> {
        let mut threads = self.0.lock();
        let (names, has_waited) = threads.get_mut(&thread()).filter(|(_, has)| !has)?;
        *has_waited = true;
        let (dfs, names) = (dfs.clone(), names.clone());
        Some(async move { dfs.until_naming_resumes(&names).await })
    }

    /// Returns whether the current change is the repetition.
    pub(crate) fn end(&self, names: &Naming) -> bool {
        let ended = self.0.lock().pop(&thread());
        ended.is_some_and(|(earlier, _)| earlier == *names)
    }
}
