//! Lets the serving process call its own mount without becoming unkillable.
//!
//! A kill cannot end a thread whose request has been read and not answered. If that thread shares the process's
//! descriptors, it keeps the connection open, and every program on the mount waits with it.

use nix::sched::{CloneFlags, unshare};
use std::{fs, io, os::fd::RawFd, path::Path, thread};

/// Runs `work` on a thread that has no descriptor of `device`.
pub(super) fn without<T: Send>(
    device: &Path,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let apart = || {
        // A filter of system calls may forbid this, and the work matters more.
        if unshare(CloneFlags::CLONE_FILES).is_ok() {
            descriptors_of(device)
                .into_iter()
                .try_for_each(nix::unistd::close)?;
        }
        work()
    };
    thread::scope(|scope| {
        let ended = thread::Builder::new().spawn_scoped(scope, apart)?.join();
        ended.unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
    })
}

/// This thread's descriptors of a file.
fn descriptors_of(file: &Path) -> Vec<RawFd> {
    let all = fs::read_dir("/proc/thread-self/fd")
        .into_iter()
        .flatten()
        .flatten();
    all.filter(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == file))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_new_thread_loses_the_descriptor() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().canonicalize().unwrap();
        let count = || Ok(descriptors_of(&path).len());
        assert_eq!((without(&path, count).unwrap(), count().unwrap()), (0, 1));
    }
}
