//! Makes a rename, link or creation wait for stalled changes outside the kernel's locks.
//!
//! The kernel locks the directories of such a call, and for a rename between two directories also all other such renames.
//! After ESTALE it unlocks, and resolves the paths once more. The mount delays a request of that resolution.

use crate::retries::thread;
use dfs_client::{Dfs, Naming};
use dfs_host::procfs;
use lru::LruCache;
use parking_lot::Mutex;
use std::{fs, io::ErrorKind, num::NonZeroUsize};

const THREADS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// The change that each thread repeats, and whether it has waited.
#[derive(Debug)]
pub(crate) struct Detours(Mutex<LruCache<u32, (Naming, bool)>>);

impl Default for Detours {
    fn default() -> Detours {
        let mut threads = LruCache::unbounded();
        threads.resize(THREADS_MAX);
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
