//! Reads the parts of /proc that wait for a process, on threads that nothing else needs.
//!
//! A process locks them while it executes a program or changes its mappings. Meanwhile it may wait for a
//! mount, for example to close a file. A thread of that mount would deadlock if it waited for the lock.

use nix::{
    sched::{sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use parking_lot::Mutex;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock, Weak,
        mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

/// A reader counts as blocked once it has slept through this interval. One that lacks a processor never does.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

type Job = Box<dyn FnOnce() + Send>;

static IDLE: Mutex<Vec<Reader>> = Mutex::new(Vec::new());

/// The paths of abandoned reads. Each token lives until its read returns.
static BLOCKED: Mutex<Vec<(PathBuf, Weak<()>)>> = Mutex::new(Vec::new());

/// A thread that ends after this is dropped.
struct Reader {
    jobs: SyncSender<Job>,
    /// Its folder in /proc, once it has started.
    folder: Arc<OnceLock<PathBuf>>,
}

impl Reader {
    fn start() -> Option<Reader> {
        let ((jobs, queue), folder) = (sync_channel::<Job>(1), Arc::new(OnceLock::new()));
        let own = folder.clone();
        let work = move || {
            // The thread that has started this one may be pinned to a processor.
            let all = sched_getaffinity(Pid::this());
            let _ = all.and_then(|all| sched_setaffinity(Pid::from_raw(0), &all));
            own.get_or_init(|| fs::canonicalize("/proc/thread-self").unwrap_or_default());
            queue.into_iter().for_each(|job| job());
        };
        let thread = thread::Builder::new().name("proc-reader".to_owned());
        thread.spawn(work).ok().map(|_| Reader { jobs, folder })
    }

    /// The lines of its status that count its sleeps, unless the thread is runnable.
    fn sleep(&self) -> Option<String> {
        let status = fs::read_to_string(self.folder.get()?.join("status")).unwrap_or_default();
        let counts = status.lines().filter(|line| line.contains("ctxt_switches"));
        (!status.contains("\nState:\tR")).then(|| counts.collect())
    }
}

/// Applies `read` to a path in /proc on another thread. Returns `None` while the process blocks that path.
pub fn aside<T: Send + 'static>(path: PathBuf, read: fn(&Path) -> T) -> Option<T> {
    {
        let mut blocked = BLOCKED.lock();
        blocked.retain(|(_, token)| token.strong_count() > 0);
        if blocked.iter().any(|(one, _)| *one == path) {
            return None;
        }
    }
    let idle = IDLE.lock().pop();
    let reader = idle.or_else(Reader::start)?;
    let ((sender, result), token, own) = (sync_channel(1), Arc::new(()), path.clone());
    let is_running = Arc::downgrade(&token);
    let job = move || {
        let _ = sender.send(read(&own));
        drop(token);
    };
    reader.jobs.send(Box::new(job)).ok()?;
    let mut earlier = None;
    let found = loop {
        match result.recv_timeout(LOOK_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            found => break found.ok(),
        }
        let sleep = reader.sleep();
        if sleep.is_some() && sleep == earlier {
            break result.try_recv().ok();
        }
        earlier = sleep;
    };
    match found {
        Some(_) => IDLE.lock().push(reader),
        None => BLOCKED.lock().push((path, is_running)),
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_read_is_awaited() {
        let slow = |_: &Path| {
            let since = tokio::time::Instant::now();
            while since.elapsed() < LOOK_INTERVAL * 4 {}
        };
        assert_eq!(aside("slow".into(), slow), Some(()));
    }
}
