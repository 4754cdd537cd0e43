//! Polls for conditions in other processes, with deadlines instead of fixed sleeps.
//!
//! This is the only test module that reads a clock or sleeps. Polling is necessary because other
//! processes send no notifications.

#![expect(
    clippy::disallowed_methods,
    reason = "other processes do not notify us, and their delays are real time"
)]

use std::{
    sync::{
        Once,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Measures elapsed real time.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts now.
    pub fn start() -> Stopwatch {
        Stopwatch(Instant::now())
    }

    /// Time since the start.
    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// Calls `ask` until it returns a value. Returns `None` after `timeout`.
pub fn poll<T>(timeout: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let watch = Stopwatch::start();
    loop {
        let asked = Stopwatch::start();
        if let Some(answer) = ask() {
            return Some(answer);
        }
        if watch.elapsed() >= timeout {
            return None;
        }
        // A question that starts programs would otherwise take a processor from the daemons that it awaits.
        let longest =
            (asked.elapsed() * 10).clamp(Duration::from_millis(50), Duration::from_secs(1));
        std::thread::sleep((watch.elapsed() / 10).clamp(Duration::from_millis(5), longest));
    }
}

/// Waits until `holds`. After `timeout`, panics with the description `what`.
pub fn until(timeout: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let came = poll(timeout, || holds().then_some(()));
    assert!(
        came.is_some(),
        "timed out after {timeout:?} waiting for {what}"
    );
}

/// The limit of a call or a condition in the test's own process, sized for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The context of a call that must return within [`PATIENCE`].
pub fn soon() -> tarpc::context::Context {
    dfs_proto::wire::within(PATIENCE)
}

/// Like [`until`] with [`PATIENCE`], for a task.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let came = tokio::time::timeout(PATIENCE, polling).await;
    assert!(came.is_ok(), "timed out: {what}");
}

/// The host's longest scheduling stall, in milliseconds.
static LONGEST: AtomicU64 = AtomicU64::new(0);

/// Begins a new measurement for [`stood_still`], so that one stall excuses one round at most.
pub fn forget_stalls() {
    stood_still();
    LONGEST.store(0, Ordering::Relaxed);
}

/// Returns the host's longest scheduling stall since the first call or [`forget_stalls`]. Latency
/// limits must allow for it.
pub fn stood_still() -> Duration {
    static START: Once = Once::new();
    START.call_once(|| {
        std::thread::spawn(|| {
            loop {
                let watch = Stopwatch::start();
                std::thread::sleep(Duration::from_millis(10));
                let took = u64::try_from(watch.elapsed().as_millis()).unwrap_or(u64::MAX);
                LONGEST.fetch_max(took, Ordering::Relaxed);
            }
        });
    });
    Duration::from_millis(LONGEST.load(Ordering::Relaxed))
}

/// The longest wait for a lease or a session of this `term` to expire. Call it after the wait.
///
/// The margin covers a renewal that was pending at the fault, the master's next tick, and the
/// waiting operation itself. A stalled master renews all sessions, which costs another term.
pub fn expiry(term: Duration) -> Duration {
    const MARGIN: Duration = Duration::from_secs(5);
    const STALL: Duration = Duration::from_secs(1);
    let stall = stood_still();
    let terms = if stall < STALL { 1 } else { 2 };
    term * terms + stall + MARGIN
}

/// Sets a stop flag on drop, so that background threads end even after a panic.
pub struct Ends<'a>(pub &'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Sleeps to let a fault last. This is the only wait for a fixed time.
pub fn last(duration: Duration) {
    std::thread::sleep(duration);
}
