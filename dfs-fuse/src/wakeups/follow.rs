//! Pins a request thread to the processor of the program that it serves.
//!
//! A request thread must not call this. Reading a program's state blocks during its execve(2), which
//! itself waits for the mount to close its files.

use dfs_host::procfs;
use nix::{
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};

/// A request thread that may be pinned. Dropping it restores the affinity of the process.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) thread: Pid,
    pinned: Option<usize>,
}

impl Follower {
    pub(super) fn new(thread: Pid) -> Follower {
        Follower {
            thread,
            pinned: None,
        }
    }

    /// Moves the thread to the processor on which thread `caller` last ran, if the mount may use it.
    pub(super) fn follow(&mut self, caller: u32) {
        let stat = procfs::read_blocking(format!("/proc/{caller}/stat").as_ref());
        let stat = stat.unwrap_or_default();
        let processor = procfs::stat_field(&stat, 39).and_then(|field| field.parse().ok());
        if processor != self.pinned {
            self.pin(processor);
        }
    }

    fn pin(&mut self, processor: Option<usize>) {
        self.pinned = processor;
        let pinned = sched_getaffinity(Pid::this()).and_then(|mut set| {
            if let Some(processor) = processor.filter(|one| set.is_set(*one) == Ok(true)) {
                set = CpuSet::new();
                set.set(processor)?;
            }
            sched_setaffinity(self.thread, &set)
        });
        if let Err(error) = pinned {
            tracing::debug!("cannot move a request thread: {error}");
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        if self.pinned.is_some() {
            self.pin(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::{sched::sched_getcpu, unistd::gettid};

    #[test]
    fn a_thread_is_pinned_only_while_it_follows() {
        let affinity = || sched_getaffinity(Pid::from_raw(0)).unwrap();
        let test = move || {
            let (before, mut follower) = (affinity(), Follower::new(gettid()));
            follower.follow(gettid().as_raw().cast_unsigned());
            let mut here = CpuSet::new();
            here.set(sched_getcpu().unwrap()).unwrap();
            assert_eq!(affinity(), here);
            drop(follower);
            assert_eq!(affinity(), before);
        };
        // The main thread's affinity stands for that of the process.
        std::thread::spawn(test).join().unwrap();
    }
}
