//! A notification that may block on a lock of the kernel, and the observation of its thread.
//!
//! A thread that is only slow completes by itself. A blocked one may wait for a request that in turn
//! waits for the caller, which must then work around it.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};
use tokio::{
    sync::{Semaphore, oneshot},
    task::spawn_blocking,
    time::{Instant, timeout},
};

/// A thread seen waiting for a lock in this many consecutive polls counts as blocked.
const BLOCKED_POLLS: u32 = 2;

/// The interval of the polls, which grows with the age of the call.
const POLL_MIN: Duration = Duration::from_millis(3);
const POLL_MAX: Duration = Duration::from_millis(100);

/// Where /proc shows no lock waits, a thread that is not running counts as blocked after this time.
const UNSEEN_WAIT: Duration = Duration::from_secs(1);

/// The share of the runtime's 512 blocking threads. Further calls get their own, because stalled reads
/// may block any number of them.
static POOLED: Semaphore = Semaphore::const_new(256);

/// The folder in /proc of the thread that sends a notification, once it has begun.
#[derive(Debug, Default)]
struct Sender(OnceLock<(PathBuf, Instant)>);

impl Sender {
    /// Records the calling thread.
    fn begin(&self) {
        let folder = fs::read_link("/proc/thread-self").unwrap_or_default();
        let _ = self.0.set((folder, Instant::now()));
    }

    /// Whether the thread waits for a lock; `None` before it has begun.
    fn is_blocked(&self) -> Option<bool> {
        let (folder, since) = self.0.get()?;
        Some(match dfs_host::procfs::state(folder.display()) {
            Some('D') => true,
            Some('R') => false,
            _ => since.elapsed() >= UNSEEN_WAIT,
        })
    }
}

/// A notification on another thread. It continues when this is dropped.
pub(super) struct Call {
    sender: Arc<Sender>,
    done: oneshot::Receiver<()>,
    since: Instant,
}

impl Call {
    /// Starts `notify`. `late` follows it if the call has been dropped by then.
    pub(super) fn start(
        notify: impl FnOnce() + Send + 'static,
        late: impl FnOnce() + Send + 'static,
    ) -> Call {
        let sender = Arc::new(Sender::default());
        let own = sender.clone();
        let (ended, done) = oneshot::channel();
        let run = move || {
            own.begin();
            notify();
            if Arc::strong_count(&own) == 1 {
                late();
            }
            let _ = ended.send(());
        };
        match POOLED.try_acquire() {
            Ok(permit) => drop(spawn_blocking(move || {
                run();
                drop(permit);
            })),
            Err(_) => drop(thread::spawn(run)),
        }
        Call {
            sender,
            done,
            since: Instant::now(),
        }
    }

    /// Waits until the call is complete or blocked. Returns whether it is complete.
    pub(super) async fn completes(&mut self) -> bool {
        let mut blocked = 0;
        while blocked < BLOCKED_POLLS {
            let poll = (self.since.elapsed() / 16).clamp(POLL_MIN, POLL_MAX);
            // The channel fails only when the process exits.
            if timeout(poll, &mut self.done).await.is_ok() {
                return true;
            }
            blocked = match self.sender.is_blocked() {
                Some(true) => blocked + 1,
                _ => 0,
            };
        }
        false
    }
}
