//! Assigns the invalidations of names to threads. Pure.
//!
//! The kernel blocks such a thread while an operation has the directory locked. A *held* directory has
//! an operation of this mount that may be waiting for another mount, so its threads may stay for long.
//!
//! The invariant: a job waits only for threads in its own directory, or for [`THREADS`] threads in
//! directories that are not held. No recall waits for a held directory, so none waits for such an operation (L3).

use dfs_proto::id::InodeId;
use std::collections::{HashMap, VecDeque};

/// The threads that always exist.
pub(super) const THREADS: usize = 4;

/// The threads in one directory. Each gets a turn at its lock between two operations.
const DIRECTORY_THREADS_MAX: usize = THREADS - 1;

/// The jobs, the threads and the held directories.
#[derive(Debug)]
pub(super) struct Queue<Job> {
    waiting: VecDeque<(InodeId, Job)>,
    running: Vec<(InodeId, Job)>,
    threads: usize,
    /// The number of operations in each held directory.
    held: HashMap<InodeId, u32>,
}

impl<Job> Default for Queue<Job> {
    fn default() -> Queue<Job> {
        Queue {
            waiting: VecDeque::new(),
            running: Vec::new(),
            threads: 0,
            held: HashMap::new(),
        }
    }
}

impl<Job: Clone> Queue<Job> {
    pub(super) fn push(&mut self, directory: InodeId, job: Job) {
        self.waiting.push_back((directory, job));
    }

    pub(super) fn hold(&mut self, directory: InodeId) {
        *self.held.entry(directory).or_default() += 1;
    }

    pub(super) fn release(&mut self, directory: InodeId) {
        match self.held.get_mut(&directory) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.held.remove(&directory),
        }
    }

    pub(super) fn is_held(&self, directory: InodeId) -> bool {
        self.held.contains_key(&directory)
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether all jobs are complete.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Job> {
        self.running.iter().map(|(_, job)| job)
    }

    /// Whether the caller must start a thread. Ask after `push`, `hold` and `take`, until it is false.
    pub(super) fn hires(&mut self) -> bool {
        let free = self.running.iter().filter(|one| !self.is_held(one.0));
        let hires = self.threads < THREADS
            || self.threads == self.running.len()
                && free.count() < THREADS
                && self.next().is_some();
        self.threads += usize::from(hires);
        hires
    }

    /// Whether a thread without a job must end.
    pub(super) fn dismisses(&mut self) -> bool {
        let dismisses = self.threads > THREADS;
        self.threads -= usize::from(dismisses);
        dismisses
    }

    /// Records that a hired thread could not start.
    pub(super) fn lose_thread(&mut self) {
        self.threads -= 1;
    }

    fn next(&self) -> Option<usize> {
        self.waiting.iter().position(|(directory, _)| {
            let same = self.running.iter().filter(|one| one.0 == *directory);
            same.count() < DIRECTORY_THREADS_MAX
        })
    }

    /// Gives a job to a thread that has none.
    pub(super) fn take(&mut self) -> Option<(InodeId, Job)> {
        let next = self.waiting.remove(self.next()?)?;
        self.running.push(next.clone());
        Some(next)
    }

    pub(super) fn finish(&mut self, is_done: impl Fn(&Job) -> bool) {
        self.running.retain(|(_, job)| !is_done(job));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Lets all threads work, as far as the held directories allow.
    fn settle(queue: &mut Queue<u64>, has_time: bool) {
        loop {
            while queue.hires() {}
            let free = queue.running.iter().find(|one| !queue.is_held(one.0));
            let free = free.map(|one| one.1).filter(|_| has_time);
            let is_idle = queue.running.len() < queue.threads;
            if is_idle && (queue.take().is_some() || queue.dismisses()) {
                continue;
            }
            let Some(free) = free else {
                return;
            };
            queue.finish(|job| *job == free);
        }
    }

    proptest! {
        #[test]
        fn no_job_waits_for_an_operation_in_another_directory(
            steps in prop::collection::vec((0..4, 0_u64..7, any::<bool>()), 1..80),
        ) {
            let mut queue = Queue::default();
            for (job, (step, directory, has_time)) in (0..).zip(steps) {
                match step {
                    0 => queue.hold(InodeId(directory)),
                    1 => queue.release(InodeId(directory)),
                    _ => queue.push(InodeId(directory), job),
                }
                settle(&mut queue, has_time);
                let mut left = queue.waiting.iter().chain(&queue.running);
                prop_assert!(!has_time || left.all(|one| queue.is_held(one.0)));
                prop_assert!(queue.threads <= THREADS + 7 * DIRECTORY_THREADS_MAX);
            }
            queue.held.clear();
            settle(&mut queue, true);
            prop_assert!(queue.is_empty() && queue.threads == THREADS);
        }
    }
}
