//! A per-disk thread pool for blocking I/O.
//!
//! Plain threads share a bounded queue. A hand-over costs one wake-up, and a slow disk stalls only
//! its own queue. Jobs that continue accepted work (`resume`) are never rejected; each block has
//! only a few of them.

use dfs_host::{task, threads};
use parking_lot::{Condvar, Mutex};
use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};
use tokio::runtime::Handle;

/// Jobs that may wait for one disk before new ones are refused.
const QUEUE_MAX: usize = 4096;

type Job = Box<dyn FnOnce() + Send>;

/// The disk's queue is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueFull;

struct Queue {
    jobs: VecDeque<Job>,
    idle: usize,
    closed: bool,
    is_abandoned: bool,
    /// The number of completed jobs.
    ended: u64,
}

struct Shared {
    queue: Mutex<Queue>,
    work: Condvar,
    panicked: Box<dyn Fn() + Send + Sync>,
}

/// A pool of threads for one disk. They end when it is dropped and the queue is empty.
pub(crate) struct DiskThreads {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl DiskThreads {
    /// Starts `count` threads, or none in a simulation. Calls `panicked` when a job panics.
    pub(crate) fn start(
        name: &str,
        count: usize,
        panicked: impl Fn() + Send + Sync + 'static,
    ) -> std::io::Result<DiskThreads> {
        let shared = Arc::new(Shared {
            queue: Mutex::new(Queue {
                jobs: VecDeque::new(),
                idle: 0,
                closed: false,
                is_abandoned: false,
                ended: 0,
            }),
            work: Condvar::new(),
            panicked: Box::new(panicked),
        });
        let mut threads = Vec::new();
        let count = threads::simulated().map_or(count, |_| 0);
        for _ in 0..count {
            let shared = Arc::clone(&shared);
            let thread = std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(move || work(&shared))?;
            threads.push(thread);
        }
        Ok(DiskThreads { shared, threads })
    }

    /// Queues a job, unless there are too many.
    pub(crate) fn submit(&self, job: impl FnOnce() + Send + 'static) -> Result<(), QueueFull> {
        self.queue(Box::new(job), QUEUE_MAX)
    }

    /// Queues a job that continues accepted work.
    pub(crate) fn resume(&self, job: impl FnOnce() + Send + 'static) {
        let queued = self.queue(Box::new(job), usize::MAX);
        assert_eq!(queued, Ok(()), "nothing is refused without a bound");
    }

    /// Lets the pool end without waiting for its threads, which a hung disk may block.
    pub(crate) fn abandon(&self) {
        self.shared.queue.lock().is_abandoned = true;
    }

    /// The number of completed jobs.
    pub(crate) fn ended(&self) -> u64 {
        self.shared.queue.lock().ended
    }

    /// The number of jobs that wait for a thread.
    pub(crate) fn queued(&self) -> usize {
        self.shared.queue.lock().jobs.len()
    }

    fn queue(&self, job: Job, max: usize) -> Result<(), QueueFull> {
        if self.threads.is_empty() {
            simulate(Arc::clone(&self.shared), job);
            return Ok(());
        }
        let mut queue = self.shared.queue.lock();
        if queue.jobs.len() >= max {
            return Err(QueueFull);
        }
        queue.jobs.push_back(job);
        let wake = queue.idle > 0;
        drop(queue);
        if wake {
            self.shared.work.notify_one();
        }
        Ok(())
    }
}

/// Runs a job in a task after a simulated latency, so that jobs reorder as on real threads.
fn simulate(shared: Arc<Shared>, job: Job) {
    let latency = threads::simulated().map_or(Duration::ZERO, |latency| latency());
    // Without a runtime, the simulated machine has crashed.
    if let Ok(runtime) = Handle::try_current() {
        task::spawn_on(&runtime, async move {
            tokio::time::sleep(latency).await;
            job();
            shared.queue.lock().ended += 1;
        });
    }
}

impl Drop for DiskThreads {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.work.notify_all();
        if self.shared.queue.lock().is_abandoned {
            return;
        }
        let me = std::thread::current().id();
        for thread in self.threads.drain(..) {
            // A job may drop the pool. Its thread cannot join itself and exits on its own.
            if thread.thread().id() != me && thread.join().is_err() {
                tracing::error!("a disk thread ended in a panic");
            }
        }
    }
}

fn work(shared: &Shared) {
    loop {
        let job = {
            let mut queue = shared.queue.lock();
            loop {
                if let Some(job) = queue.jobs.pop_front() {
                    break job;
                }
                if queue.closed {
                    return;
                }
                queue.idle += 1;
                shared.work.wait(&mut queue);
                queue.idle -= 1;
            }
        };
        if catch_unwind(AssertUnwindSafe(job)).is_err() {
            (shared.panicked)();
        }
        shared.queue.lock().ended += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::sync_channel;

    #[test]
    fn jobs_run_and_panics_are_reported() {
        let (sender, receiver) = sync_channel(4);
        let on_panic = sender.clone();
        let threads = DiskThreads::start("test", 2, move || {
            on_panic.send("panicked").expect("listening");
        })
        .expect("threads");
        threads.submit(|| panic!("on purpose")).expect("queued");
        assert_eq!(receiver.recv(), Ok("panicked"));
        threads
            .submit(move || sender.send("ran").expect("listening"))
            .expect("queued");
        assert_eq!(receiver.recv(), Ok("ran"));
    }

    #[test]
    fn a_full_queue_refuses_new_work_only() {
        let threads = DiskThreads::start("test", 1, || {}).expect("threads");
        let (go, gate) = sync_channel::<()>(0);
        let (sender, receiver) = sync_channel(1);
        threads
            .submit(move || gate.recv().expect("opened"))
            .expect("queued");
        while threads.submit(|| {}).is_ok() {}
        threads.resume(move || sender.send(()).expect("listening"));
        go.send(()).expect("waiting");
        assert_eq!(receiver.recv(), Ok(()));
    }
}
