//! Notifies the kernel, and waits for it. docs/internals/leases.md lists the effects of a wait that reaches
//! its limit.
//!
//! A notification may block on a lock of the kernel. A thread that is only slow completes by itself. A
//! blocked one may wait for a request that in turn waits for the caller, which must then work around it.
//!
//! The kernel queues RELEASE before close(2) returns, but does not wait for the reply. A later request
//! can overtake it on another thread. FUSE has no barrier, so the request threads are observed in /proc:
//! a thread that sleeps on the device has found the queue empty and holds no request.

use crate::{top, wakeups::Handoff};
use dfs_host::{
    monitor::{Counters, Operation, Scrape},
    procfs,
};
use dfs_proto::{id::InodeId, name::Name};
use fuser::Notifier;
use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    sync::{Arc, LazyLock, OnceLock},
    thread,
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, oneshot},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

/// The notification channel to the kernel.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) notifier: Notifier,
    pub(super) device: File,
    /// Runs the notifications that request threads begin.
    pub(super) runtime: Handle,
}

impl Kernel {
    /// Raises a file's size, with a FUSE_NOTIFY_STORE of its last byte. Blocks on that byte's page.
    ///
    /// The byte is unreadable, so the store fails after the size and changes no page. A true byte would
    /// need a read from a minion, and could replace a newer one.
    pub(super) fn raise_size(&self, inode: InodeId, size: u64) {
        // `fuse_out_header` with the length and the code, then `fuse_notify_store_out`.
        let mut message = [41_u32, 4].map(u32::to_ne_bytes).concat();
        message.extend([0, inode.0, size - 1].map(u64::to_ne_bytes).concat());
        message.extend([1_u32, 0].map(u32::to_ne_bytes).concat());
        let _ = dfs_host::disk::write_with_fault(&self.device, &message);
    }

    /// Whether the kernel has an inode. Invalidates its attributes; fuser would hide the ENOENT.
    pub(super) fn has(&self, inode: InodeId) -> bool {
        // `fuse_out_header`, then `fuse_notify_inval_inode_out` with a negative offset.
        let mut message = [40_u32, 2].map(u32::to_ne_bytes).concat();
        message.extend(
            [0, top::number(inode).0, u64::MAX, 0]
                .map(u64::to_ne_bytes)
                .concat(),
        );
        (&self.device).write_all(&message).is_ok()
    }

    /// Makes the kernel revalidate an entry before its next use. Blocks on the directory lock.
    pub(super) fn expire(&self, parent: InodeId, name: &Name) -> io::Result<()> {
        let name = OsStr::from_bytes(name.as_bytes());
        self.notifier.expire_entry(top::number(parent), name)
    }
}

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
        Some(match procfs::state(folder.display()) {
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

/// Maximum wait: the threads of a saturated mount never sleep.
const DRAIN_MAX: Duration = Duration::from_millis(100);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns when the requests queued before the call are dispatched, or after [`DRAIN_MAX`].
pub(super) async fn drain(handoff: Option<Arc<Handoff>>) {
    let _no_streaks = handoff.map(|handoff| handoff.pause());
    let until = Instant::now() + DRAIN_MAX;
    let threads = request_threads();
    // The first pass shows that the requests have left the queue, the second that they are dispatched.
    for thread in threads.iter().chain(&threads) {
        while !is_idle(thread) {
            if Instant::now() >= until {
                return note_expiry(Wait::Releases);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The folders in /proc of the threads that fuser names `fuser-0`, `fuser-1` and so on.
fn request_threads() -> Vec<String> {
    let takes_requests = |thread: &String| {
        let name = procfs::read(thread, "comm").unwrap_or_default();
        let number = name.trim_end().strip_prefix("fuser-");
        number.is_some_and(|number| number.parse::<u16>().is_ok())
    };
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten();
    let folder = |entry: fs::DirEntry| format!("self/task/{}", entry.file_name().display());
    threads
        .flatten()
        .map(folder)
        .filter(takes_requests)
        .collect()
}

/// Whether a thread sleeps, other than on a mutex.
fn is_idle(thread: &str) -> bool {
    let on_mutex = || procfs::read(thread, "wchan").is_some_and(|at| at.contains("futex"));
    procfs::state(thread).is_none_or(|state| state == 'S') && !on_mutex()
}

dfs_host::operations! {
    /// The bounded waits.
    pub(super) enum Wait {
        Names = "names",
        Listing = "listing",
        Reads = "reads",
        Releases = "releases",
    }
}

static EXPIRIES: LazyLock<Counters<Wait>> = LazyLock::new(Counters::default);

/// Records an expiry. Only those of names and releases occur on a mount that is merely busy.
pub(super) fn note_expiry(wait: Wait) {
    EXPIRIES.of(wait).inc();
    if !matches!(wait, Wait::Names | Wait::Releases) {
        tracing::info!(wait = wait.name(), "a wait for the kernel has expired");
    }
}

/// Adds the counters to a scrape.
pub(crate) fn measure(scrape: &mut Scrape<'_>) {
    scrape.counters(
        "dfs_mount_expired_waits_total",
        "Waits for the kernel that have reached their limit.",
        |wait| EXPIRIES.of(wait).get(),
    );
}
