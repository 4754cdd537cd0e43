//! Detects that the caller of a waiting request no longer needs its reply.
//!
//! The kernel cannot end a thread whose request the mount has read. Its interrupt comes once, and does
//! not name the signal. EINTR for SIGCHLD or a timer would fail programs that do not expect it from a
//! file. A waiting request therefore polls its caller in /proc.

use dfs_client::Program;
use dfs_host::procfs;
use dfs_proto::timing::FAILOVER_AWAITED;
use fuser::{Request, RequestId};
use libc::c_int;
use parking_lot::Mutex;
use std::{cell::Cell, collections::HashMap, sync::Arc, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The wait of a process that is exiting. It discards the result, and takes no more signals.
const EXITING_WAIT: Duration = Duration::from_secs(10);

/// How often the mount looks whether a caller has begun to wait.
const SLEEP_LOOKS: u32 = 4;

/// The signals whose default action ends no process.
const HARMLESS: [c_int; 8] = [
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGSTOP,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGURG,
    libc::SIGWINCH,
];

/// The signals that end a wait for space, even if the program handles them.
const ENDING: [c_int; 6] = [
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGABRT,
    libc::SIGKILL,
    libc::SIGTERM,
];

thread_local!(static CURRENT: Cell<Option<RequestId>> = const { Cell::new(None) });

/// The id in /proc of the thread that has sent a request, or zero if the mount cannot see it.
pub(crate) fn thread_of(request: &Request) -> u32 {
    match procfs::is_foreign() {
        true => 0,
        false => request.pid(),
    }
}

/// Records the request that this thread is handling; `None` if no program waits for it.
pub(crate) fn enter(request: Option<RequestId>) {
    CURRENT.set(request);
}

/// The requests that await the kernel's interrupt. Clones share the table.
#[derive(Debug, Clone, Default)]
pub(crate) struct Interrupts(Arc<Mutex<HashMap<RequestId, CancellationToken>>>);

/// The thread that waits for a request. The request is registered until this is dropped.
#[derive(Debug)]
pub(crate) struct Caller {
    all: Interrupts,
    request: RequestId,
    /// Zero if the mount cannot see the thread.
    thread: u32,
    token: CancellationToken,
}

impl Interrupts {
    /// Registers a request. Call this before its handler returns: fuser then repeats an early interrupt.
    pub(crate) fn register(&self, request: RequestId) -> Caller {
        let (all, token) = (self.clone(), CancellationToken::new());
        self.0.lock().insert(request, token.clone());
        Caller {
            all,
            request,
            thread: Program::current().map_or(0, |program| program.id),
            token,
        }
    }

    /// Registers the request that this thread is handling.
    pub(crate) fn current(&self) -> Option<Caller> {
        CURRENT.get().map(|request| self.register(request))
    }

    /// Records that the caller of a request has received a signal.
    pub(crate) fn interrupt(&self, request: RequestId) {
        if let Some(token) = self.0.lock().get(&request) {
            token.cancel();
        }
    }
}

impl Caller {
    /// Returns when the caller has received any signal.
    pub(crate) async fn interrupted(&self) {
        self.token.cancelled().await;
    }

    /// Returns when the caller is being killed, or has been exiting for some time.
    pub(crate) async fn ending(&self) {
        let mut exiting = Duration::ZERO;
        while exiting < EXITING_WAIT {
            sleep(POLL_INTERVAL).await;
            let Some(status) = procfs::read(self.thread, "status") else {
                // The kernel interrupts no read-ahead, which may outlive its thread.
                self.interrupted().await;
                return sleep(FAILOVER_AWAITED).await;
            };
            if is_killed(&status) {
                return;
            }
            if is_exiting(&status) {
                exiting += POLL_INTERVAL;
            }
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.request);
    }
}

fn mask(status: &str, name: &str) -> u128 {
    u128::from_str_radix(procfs::status_field(status, name), 16).unwrap_or(0)
}

fn mask_of(signals: &[c_int]) -> u128 {
    signals.iter().map(|signal| 1 << (signal - 1)).sum()
}

/// The pending signals that the thread does not block.
fn pending(status: &str) -> u128 {
    (mask(status, "SigPnd") | mask(status, "ShdPnd")) & !mask(status, "SigBlk")
}

/// Whether a pending signal will end the thread of this proc_pid_status(5).
fn is_killed(status: &str) -> bool {
    let survived = mask(status, "SigCgt") | mask(status, "SigIgn") | mask_of(&HARMLESS);
    pending(status) & !survived != 0
}

/// Whether the thread of this proc_pid_status(5) exits: it gives up its memory before it closes its files.
///
/// `stat` has a flag for that. But some kernels block its readers during an execve(2), which waits for the mount.
fn is_exiting(status: &str) -> bool {
    let field = |name| procfs::status_field(status, name);
    // A thread of the kernel has no memory either. Before Linux 6.4, only its parent marks it.
    let is_kernel = match field("Kthread") {
        "" => field("PPid") == "2",
        flag => flag == "1",
    };
    field("VmSize").is_empty() && !is_kernel
}

/// Whether a thread is asked to end, perhaps by a signal that it handles. `false` if /proc hides it.
pub(crate) fn is_asked_to_end(thread: u32) -> bool {
    let status = procfs::read(thread, "status").unwrap_or_default();
    pending(&status) & mask_of(&ENDING) != 0
}

/// Whether the kernel checks a user's permission to pass through a directory with the current request.
///
/// That request equals the one of stat(2), so only the waiting thread's kernel stack shows the difference.
/// Only root can read it. Root itself passes every check.
pub(crate) fn is_walking() -> bool {
    let user = Program::current().filter(|program| program.uid != 0);
    let stack = user.and_then(|program| procfs::read(program.id, "stack"));
    stack.is_some_and(|stack| stack.contains("link_path_walk"))
}

/// Whether the current request belongs to a permission check, which shows its caller no attribute.
/// `false` if the mount cannot read the caller's kernel stack.
pub(crate) fn only_checks() -> bool {
    let Some(thread) = Program::current().map(|program| program.id) else {
        return false;
    };
    // The stack of a running thread may be that of its last request. A sleeping one stays until the reply.
    for _ in 0..SLEEP_LOOKS {
        match procfs::state(thread) {
            Some('R') => std::thread::yield_now(),
            Some(_) => {
                let stack = procfs::read(thread, "stack");
                return stack.is_some_and(|stack| stack.contains(" fuse_permission+"));
            }
            None => break,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_without_memory_is_exiting() {
        let own = procfs::read("self", "status").unwrap();
        assert!(!is_exiting(&own));
        let lines = own.lines().filter(|line| !line.starts_with("Vm"));
        assert!(is_exiting(&Vec::from_iter(lines).join("\n")));
        assert!(!is_exiting("PPid:\t2\n") && !is_exiting("PPid:\t2\nKthread:\t1\n"));
    }

    #[test]
    fn only_a_signal_that_ends_the_thread_kills_it() {
        let kills = |signal: c_int, field: &str| {
            let bit = mask_of(&[signal]);
            is_killed(&format!("ShdPnd:\t{bit:016x}\n{field}:\t{bit:016x}\n"))
        };
        assert!(kills(libc::SIGINT, "SigPnd") && kills(libc::SIGQUIT, "SigPnd"));
        assert!(!kills(libc::SIGWINCH, "SigPnd") && !kills(libc::SIGTSTP, "SigPnd"));
        for field in ["SigCgt", "SigIgn", "SigBlk"] {
            assert!(!kills(libc::SIGINT, field), "{field}");
        }
    }
}
