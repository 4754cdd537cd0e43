//! Fails the kernel's read-ahead if it stalls.
//!
//! No program sees that error. The kernel requests each page that it needs again, in the program's own
//! thread. That request takes none of the connection's background slots, and must not fail.

use dfs_client::{Error, Program};
use dfs_host::{disk::page_bytes, procfs};
use nix::{errno::Errno, sys::signal::kill, unistd::Pid};
use std::time::Duration;
use tokio::{sync::Semaphore, time::sleep};

/// The time after which a read counts as waiting, and the interval of its checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The background slots that waiting reads may retain: half of those of a connection from release
/// 0.4.0. A slow link thus retains its read-ahead.
static WAITING: Semaphore = Semaphore::const_new(32);

/// Parts of the names of the kernel's functions in which a thread waits for a locked page.
const PAGE_WAITS: [&str; 4] = ["folio_wait", "folio_lock", "wait_on_page", "lock_page"];

/// Runs a read that fills `size` bytes of pages. Fails it if it is read-ahead that waits without a
/// reader, or beside many others.
pub(crate) async fn unless_stalled<T>(
    size: u32,
    read: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let stalled = async {
        let thread = Program::current().and_then(|program| i32::try_from(program.id).ok());
        // Only the kernel sees that a thread of another pid namespace is being killed.
        let Some(thread) = thread.filter(|thread| *thread != 0) else {
            return std::future::pending().await;
        };
        let mut slot = None;
        loop {
            sleep(POLL_INTERVAL).await;
            slot = slot.or_else(|| WAITING.try_acquire().ok());
            let is_gone = kill(Pid::from_raw(thread), None) == Err(Errno::ESRCH);
            if is_gone || slot.is_none() && is_read_ahead(size, thread) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        outcome = read => outcome,
        () = stalled => Err(Error::Interrupted),
    }
}

/// A thread's own request has one page, and the thread waits for the reply instead of a page.
fn is_read_ahead(size: u32, thread: i32) -> bool {
    let awaits_page = |place: String| PAGE_WAITS.iter().any(|name| place.contains(name));
    u64::from(size) > page_bytes() || procfs::read(thread, "wchan").is_some_and(awaits_page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    /// Returns how many of `count` reads fail, which each wait for a minute.
    async fn failures(count: usize, id: u32, pages: u64) -> usize {
        Program::enter(Some(Program { id, uid: 0, gid: 0 }));
        let size = u32::try_from(pages * page_bytes()).unwrap();
        let read = || async {
            sleep(Duration::from_secs(60)).await;
            Ok(())
        };
        let all = join_all((0..count).map(|_| unless_stalled(size, read()))).await;
        all.iter().filter(|read| read.is_err()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_read_ahead_retains_few_slots_and_a_needed_page_never_fails() {
        let own = nix::unistd::gettid().as_raw().unsigned_abs();
        assert_eq!(failures(100, own, 2).await, 68);
        assert_eq!(failures(100, own, 1).await, 0);
        assert_eq!(failures(100, 0, 2).await, 0, "a hidden thread");
        assert_eq!(failures(100, 1 << 30, 1).await, 100, "no such thread");
    }
}
