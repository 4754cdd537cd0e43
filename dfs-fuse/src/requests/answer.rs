//! Runs FUSE requests that cannot be answered inline as tasks.
//!
//! A request waits until the cluster answers. It fails earlier only if its caller is being killed, or at
//! the deadline of a mount with `op-timeout`.
//!
//! A request whose caller has left begins no change. If the master may have its change already, later changes
//! and lookups wait for the outcome. The kernel has seen only an error, so its caches are invalidated.

use super::{
    caller::{Caller, Interrupts},
    errno,
    handles::Handles,
    listing::OpenDirectory,
    retries::{Detours, Retries},
};
use crate::{
    metrics::{Metrics, Verb},
    top,
};
use dfs_client::{Call, Dfs, Error, Program, Settings};
use dfs_host::{
    board::{Board, Row},
    monitor::Operation,
    task,
};
use dfs_proto::error::FsError;
use fuser::Errno;
use futures::{
    FutureExt,
    future::{BoxFuture, OptionFuture, join3},
};
use std::{
    future::Future,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, timeout},
};

pub(crate) use crate::metrics::Request;

/// A reply that can be an error.
pub(crate) trait Refuse: Sized + Send + 'static {
    /// Replies with an errno.
    fn refuse(self, errno: Errno);

    /// Like [`Refuse::refuse`], when the cluster has not answered.
    fn give_up(self, errno: Errno) {
        self.refuse(errno);
    }
}

macro_rules! refuse {
    ($($reply:ident),*) => { $(
        impl Refuse for fuser::$reply {
            fn refuse(self, errno: Errno) {
                self.error(errno);
            }
        }
    )* };
}

refuse!(
    ReplyAttr,
    ReplyCreate,
    ReplyData,
    ReplyDirectory,
    ReplyDirectoryPlus,
    ReplyEmpty,
    ReplyEntry,
    ReplyIoctl,
    ReplyLock,
    ReplyLseek,
    ReplyOpen,
    ReplyStatfs,
    ReplyStatx,
    ReplyWrite,
    ReplyXattr
);

/// Answers requests in tasks.
#[derive(Debug, Clone)]
pub(crate) struct Answers {
    runtime: Handle,
    pub(crate) deadline: Duration,
    /// The number of tasks that a handover waits for.
    tasks: Arc<AtomicUsize>,
    /// The number of tasks that write back pages of a mapping.
    write_backs: Arc<AtomicUsize>,
    pub(crate) interrupts: Interrupts,
    pub(crate) departures: Arc<Departures>,
    pub(crate) detours: Arc<Detours>,
    pub(crate) retries: Arc<Retries>,
    /// The pending requests.
    pub(crate) board: Arc<Board<Request>>,
    /// The counters of finished requests.
    pub(crate) metrics: Arc<Metrics>,
    /// The open directories.
    pub(crate) directories: Arc<Handles<OpenDirectory>>,
}

impl Answers {
    /// Runs requests on `runtime`, each within `deadline`, and lists pending ones on `board`.
    pub(crate) fn new(runtime: Handle, deadline: Duration, board: Arc<Board<Request>>) -> Answers {
        Answers {
            runtime,
            deadline,
            tasks: Arc::default(),
            write_backs: Arc::default(),
            interrupts: Interrupts::default(),
            departures: Arc::default(),
            detours: Arc::default(),
            retries: Arc::default(),
            board,
            metrics: Arc::default(),
            directories: Arc::new(Handles::new()),
        }
    }

    /// Lists a request as pending until the row is dropped.
    pub(crate) fn unanswered(&self, request: Request) -> Row<Request> {
        self.board.write(request)
    }

    /// Whether all requests that have left their thread are complete, except lock waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.tasks.load(Ordering::Acquire) == 0
    }

    /// Whether pages of a mapping wait for the client.
    pub(crate) fn is_writing_back(&self) -> bool {
        self.write_backs.load(Ordering::Acquire) > 0
    }

    /// Fails a request without starting a task.
    pub(crate) fn refuse<R: Refuse>(&self, request: Request, reply: R, error: &Error) {
        self.metrics.untimed(request);
        refuse(&self.metrics, request, reply, error);
    }

    /// Spawns `work` without a deadline. The task must send its own reply and handle interrupts.
    pub(crate) fn spawn_unbounded(&self, work: impl Future<Output = ()> + Send + 'static) {
        task::spawn_on(&self.runtime, work);
    }

    /// Runs `work`, in a task if it has to wait. Replies with `done` on success, and with an errno on failure.
    pub(crate) fn later<R, T, W>(
        &self,
        request: Request,
        reply: R,
        work: W,
        done: impl FnOnce(R, T) + Send + 'static,
    ) where
        R: Refuse,
        T: Send + 'static,
        W: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let (since, call) = (Instant::now(), Call::default());
        let mut work = call.clone().scope(work).boxed();
        let is_delayed = self.departures.delays(request);
        if is_often_local(request.verb) && !is_delayed {
            // A task would cost two thread wake-ups, which is more than the work itself.
            let _runtime = self.runtime.enter();
            if let Some(outcome) = (&mut work).now_or_never() {
                return self.reply((request, since), reply, outcome, done);
            }
        }
        let start = (request, since, call, is_delayed);
        self.in_task(start, reply, work, Box::new(done));
    }

    /// The part of [`Answers::later`] that waits. Its arguments are boxed, so that it is compiled
    /// once for each kind of reply, not for each caller.
    fn in_task<R: Refuse, T: Send + 'static>(
        &self,
        (request, since, call, is_delayed): (Request, Instant, Call, bool),
        reply: R,
        work: BoxFuture<'static, Result<T, Error>>,
        done: Box<dyn FnOnce(R, T) + Send>,
    ) {
        let (answers, caller) = (self.clone(), self.interrupts.current());
        let (row, busy) = (self.unanswered(request), Busy::of(&self.tasks));
        // The writeback of a mapping has no caller, and a recall may be waiting for it.
        let write_back = caller.is_none().then(|| Busy::of(&self.write_backs));
        let task = async move {
            let _write_back = write_back;
            let is_delayed = is_delayed && caller.is_some();
            let mut work = pin!(async {
                if is_delayed {
                    answers.departures.settled().await;
                    if request.verb == Verb::Open {
                        // The name may lead to another file now. The kernel resolves it again.
                        return Err(FsError::Stale(request.inode).into());
                    }
                }
                work.await
            });
            let errno = tokio::select! {
                biased;
                outcome = &mut work => return answers.reply((request, since), reply, outcome, done),
                errno = answers.departure(request, caller) => errno,
            };
            answers.metrics.record(request, since.elapsed());
            let refuse = move || {
                reply.give_up(errno);
                drop((row, done));
                busy
            };
            let departures = &answers.departures;
            let (refuse, work) = (Box::new(refuse), work.map(drop).boxed());
            departures.finish((request, &call), refuse, work).await;
        };
        self.spawn_unbounded(Program::carry(task.boxed()));
    }

    fn reply<R: Refuse, T>(
        &self,
        (request, since): (Request, Instant),
        reply: R,
        outcome: Result<T, Error>,
        done: impl FnOnce(R, T),
    ) {
        self.metrics.record(request, since.elapsed());
        match outcome {
            Ok(value) => done(reply, value),
            Err(error) => {
                let error = self.as_if_local(request, error);
                refuse(&self.metrics, request, reply, &error);
            }
        }
    }

    /// Makes an open directory that another mount has removed look empty, as on a local disk. For another
    /// removed inode, the kernel first resolves the path again.
    fn as_if_local(&self, request: Request, error: Error) -> Error {
        let Error::Refused(FsError::Stale(inode)) = error else {
            return error;
        };
        let mut is_open = false;
        self.directories
            .each(|directory| is_open |= directory.inode == inode);
        let known = self
            .departures
            .client()
            .and_then(|dfs| dfs.last_known(inode));
        match request.verb {
            // A removed root must not look empty.
            _ if inode == top::get() => error,
            _ if is_open => FsError::NotFound.into(),
            Verb::LookupById => error,
            _ => self.retries.refusal(inode, known.map(|attr| attr.kind)),
        }
    }

    /// Returns the errno of a request whose caller stops waiting.
    async fn departure(&self, request: Request, caller: Option<Caller>) -> Errno {
        let ending = async {
            match &caller {
                Some(caller) => caller.ending().await,
                None => std::future::pending().await,
            }
        };
        let (deadline, verb, inode) = (self.deadline, request.verb.name(), request.inode);
        let is_killed = match deadline < Settings::NO_TIMEOUT {
            true => timeout(deadline, ending).await.is_ok(),
            false => ending.map(|()| true).await,
        };
        if is_killed {
            tracing::debug!(%inode, "{verb}: its caller is ending");
            return Errno::EINTR;
        }
        tracing::warn!(%inode, "{verb} timed out after {deadline:?}: the cluster did not answer");
        self.metrics.io_error(request);
        Errno::EIO
    }
}

/// Counts a task until it is dropped.
struct Busy(Arc<AtomicUsize>);

impl Busy {
    fn of(tasks: &Arc<AtomicUsize>) -> Busy {
        tasks.fetch_add(1, Ordering::Relaxed);
        Busy(tasks.clone())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

/// Whether leases often let the client finish this request without waiting.
fn is_often_local(verb: Verb) -> bool {
    use Verb::{Create, Link, Mkdir, Open, Rename, Rmdir, Setattr, Symlink, Unlink};
    matches!(
        verb,
        Create | Link | Mkdir | Open | Rename | Rmdir | Setattr | Symlink | Unlink
    ) || matches!(verb, Verb::Readdir | Verb::Readdirplus | Verb::Setxattr)
}

/// Replies with the error's errno, and logs a warning if the error needs attention.
pub(crate) fn refuse<R: Refuse>(metrics: &Metrics, request: Request, reply: R, error: &Error) {
    let errno = errno::of(error);
    let (verb, inode) = (request.verb.name(), request.inode);
    if errno::is_alarming(error) {
        metrics.io_error(request);
        tracing::warn!(%inode, "{verb} failed: {error}");
    } else {
        tracing::debug!(%inode, "{verb}: {error}");
    }
    match error {
        Error::TimedOut { .. } | Error::SessionLost | Error::Refused(FsError::Unavailable(_)) => {
            reply.give_up(errno)
        }
        _ => reply.refuse(errno),
    }
}

/// The unfinished changes of departed callers.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    in_doubt: watch::Sender<usize>,
    dfs: OnceLock<Dfs>,
}

/// The part of a request that matters after its caller has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The request only reads, and can be cancelled.
    None,
    /// The request must run to its end, but needs no order.
    Unordered,
    /// The request changes a file or a name, or opens a file for that.
    Ordered,
}

fn effect(verb: Verb) -> Effect {
    use Verb::{Flush, Fsync, Fsyncdir, Getattr, Getlk, Getxattr, Listxattr, Lock, Lookup};
    use Verb::{LookupById, Lseek, Read, Readdir, Readdirplus, Readlink, Statfs, Unlock};
    match verb {
        Getattr | Listxattr | Lseek | Read | Readdir | Readdirplus | Readlink | Statfs => {
            Effect::None
        }
        Flush | Fsync | Fsyncdir | Getlk | Getxattr | Lock | Lookup | LookupById | Unlock => {
            Effect::Unordered
        }
        _ => Effect::Ordered,
    }
}

impl Departures {
    /// Names the client whose cache holder is the kernel.
    pub(crate) fn attach(&self, dfs: Dfs) {
        self.dfs.get_or_init(|| dfs);
    }

    /// That client.
    pub(crate) fn client(&self) -> Option<&Dfs> {
        self.dfs.get()
    }

    /// Whether a request must wait for [`Departures::settled`].
    pub(crate) fn delays(&self, Request { verb, inode }: Request) -> bool {
        let depends = match verb {
            Verb::Lookup | Verb::Readdir | Verb::Readdirplus => true,
            Verb::Getattr => inode != top::get(),
            _ => effect(verb) == Effect::Ordered,
        };
        depends && *self.in_doubt.borrow() > 0
    }

    /// Returns when no change of a departed caller can still apply.
    async fn settled(&self) {
        // This holds the sender, so the wait cannot fail.
        let _ = self.in_doubt.subscribe().wait_for(|n| *n == 0).await;
    }

    /// Withdraws a call, sends its error with `refuse`, and runs `work` to its end if necessary.
    /// `refuse` returns a guard, which is dropped once the call can change nothing.
    pub(crate) async fn finish<G>(
        &self,
        (request, call): (Request, &Call),
        refuse: Box<dyn FnOnce() -> G + Send + '_>,
        work: BoxFuture<'_, ()>,
    ) {
        let is_in_doubt = !call.withdraw();
        self.in_doubt
            .send_modify(|n| *n += usize::from(is_in_doubt));
        let effect = effect(request.verb);
        let dfs = self.dfs.get().filter(|_| effect == Effect::Ordered);
        let forget =
            || OptionFuture::from(dfs.map(|dfs| dfs.forget_unanswered(request.inode, is_in_doubt)));
        // In this order, the client's caches are void before the caller returns.
        let refused = async { Some(refuse()).filter(|_| is_in_doubt) };
        let finished = async {
            if effect != Effect::None {
                work.await;
            }
            self.in_doubt
                .send_modify(|n| *n -= usize::from(is_in_doubt));
            if is_in_doubt {
                forget().await;
            }
        };
        join3(forget(), refused, finished).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::clock::SystemClock;
    use dfs_proto::id::InodeId;
    use tokio::{sync::oneshot, task::yield_now};

    impl Refuse for oneshot::Sender<i32> {
        fn refuse(self, errno: Errno) {
            self.send(errno.code()).expect("is awaited");
        }
    }

    /// The master's reply can arrive before the first poll ends, if the thread is preempted.
    #[tokio::test]
    async fn a_removed_open_directory_is_empty_however_soon_the_reply_comes() {
        let board = Board::new(Arc::new(SystemClock));
        let answers = Answers::new(Handle::current(), Duration::from_secs(60), board);
        let (open, closed) = (InodeId(7), InodeId(8));
        let directory = OpenDirectory::new(open, false, false);
        answers.directories.insert(1, directory);
        for (inode, expected) in [(open, libc::ENOENT), (closed, libc::ESTALE)] {
            for waits in [false, true] {
                let work = async move {
                    if waits {
                        yield_now().await;
                    }
                    Err(FsError::Stale(inode).into())
                };
                let (verb, (reply, errno)) = (Verb::Readdir, oneshot::channel());
                answers.later(Request { verb, inode }, reply, work, |_, ()| {});
                assert_eq!(errno.await, Ok(expected), "{inode}, waits: {waits}");
            }
        }
    }
}
