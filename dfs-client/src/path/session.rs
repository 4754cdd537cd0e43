//! A client for threads that block, the user for which it works, and the snapshot that it may show.

use super::tree::unique;
use crate::{error::Error, fs::Dfs};
use dfs_host::{procfs, runtime};
use dfs_proto::{
    attr::Attr,
    change::{Caller, Remover, RemoverKind},
    checksum::Crc32c,
    id::{InodeId, SessionId},
    name::Name,
    service::User,
};
use lru::LruCache;
use nix::{
    errno::Errno,
    sys::stat::{Mode, umask},
    unistd::{Gid, getegid, geteuid, getgroups},
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};
use tokio::{runtime::Handle, task::coop::unconstrained};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The threads of a client's background work. They end when this is dropped.
pub struct Threads {
    pub runtime: Handle,
    pub(super) on_wake: fn(bool),
    _stop: DropGuard,
}

impl Threads {
    /// Each thread calls `on_wake` with `false` before it sleeps, and with `true` afterwards.
    pub fn start(on_wake: fn(bool)) -> io::Result<Threads> {
        let threads = runtime::builder(None)
            .on_thread_park(move || on_wake(false))
            .on_thread_unpark(move || on_wake(true))
            .build()?;
        let (runtime, stop) = (threads.handle().clone(), CancellationToken::new());
        let stopped = stop.clone().cancelled_owned();
        thread::Builder::new()
            .name("dfs".to_owned())
            .spawn(move || {
                threads.block_on(stopped);
                threads.shutdown_background();
            })?;
        Ok(Threads {
            runtime,
            on_wake,
            _stop: stop.drop_guard(),
        })
    }

    /// Blocks this thread until a call has ended. The thread may belong to another runtime.
    pub(super) fn wait<T>(&self, call: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        // All calls with one type of result thus share the executor's code.
        self.block_on(pin!(call)).map_err(Into::into)
    }

    fn block_on<T>(&self, mut call: Pin<&mut dyn Future<Output = T>>) -> T {
        let _entered = self.runtime.enter();
        futures::executor::block_on(unconstrained(poll_fn(|context| {
            (self.on_wake)(true);
            let polled = call.as_mut().poll(context);
            (self.on_wake)(polled.is_ready());
            polled
        })))
    }
}

/// A client, and the user for which it works.
pub struct Session {
    pub dfs: Dfs,
    pub user: User,
    pub(super) caller: Caller,
    /// Makes all removals of a [`Directory`](super::tree::Directory) one command of `dfs undo`.
    pub(super) remover: Remover,
    pub(super) threads: Threads,
    /// The snapshot that the session shows instead of the present. It is set before the first call.
    pub(super) past: OnceLock<Snapshot>,
    /// The calls that have begun, and those that have ended.
    calls: [AtomicU64; 2],
}

impl Session {
    /// Works for the user of this process, with a client that runs on these threads.
    pub fn new(dfs: Dfs, threads: Threads) -> Arc<Session> {
        let mut user = this_user();
        if user.uid == 0 && dfs.squashes_root() {
            user.squash();
        }
        Arc::new(Session {
            caller: Caller {
                uid: user.uid,
                gid: user.gid,
                umask: this_umask(),
            },
            remover: new_remover(&dfs, &user, RemoverKind::Tool, &dfs.settings().purpose),
            dfs,
            user,
            threads,
            past: OnceLock::new(),
            calls: Default::default(),
        })
    }

    /// Blocks this thread until a call of the client has ended.
    pub fn wait<T>(&self, call: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        self.calls[0].fetch_add(1, Ordering::Relaxed);
        let result = self.threads.wait(call);
        self.calls[1].fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Fails for a session that shows a snapshot. Its inodes have the numbers of present ones.
    pub(super) fn check_present(&self) -> io::Result<()> {
        self.past.get().map_or(Ok(()), |_| Err(Errno::EROFS.into()))
    }

    /// The owner of a new file, with the umask that the process has now.
    pub(super) fn present_caller(&self) -> Caller {
        Caller {
            umask: this_umask(),
            ..self.caller
        }
    }

    /// A number that grows with any progress, or `None` while no call waits.
    pub fn progress(&self) -> Option<u64> {
        let [begun, ended] = self
            .calls
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed));
        (begun > ended).then(|| ended + self.dfs.traffic())
    }
}

/// Begins a command of `dfs undo`.
pub(super) fn new_remover(dfs: &Dfs, user: &User, kind: RemoverKind, program: &str) -> Remover {
    let [high, low, ..] = Crc32c::of(dfs.settings().host.as_bytes()).0.to_be_bytes();
    Remover {
        command: Remover::with_origin(unique(), u16::from_be_bytes([high, low])),
        began: dfs.master_time(),
        uid: user.uid,
        kind,
        program: program.to_owned(),
    }
}

/// The credentials of this process.
pub fn this_user() -> User {
    let groups = getgroups().unwrap_or_default();
    User {
        uid: geteuid().as_raw(),
        gid: getegid().as_raw(),
        groups: groups.into_iter().map(Gid::as_raw).collect(),
    }
}

/// The system call changes the mask for a moment, and for all threads, so /proc comes first.
fn this_umask() -> u16 {
    let status = procfs::read("self", "status").unwrap_or_default();
    u16::from_str_radix(procfs::status_field(&status, "Umask").trim(), 8).unwrap_or_else(|_| {
        let mask = umask(Mode::all());
        umask(mask);
        u16::try_from(mask.bits()).expect("nine bits")
    })
}

/// One snapshot, and the paths that a session has found in it.
pub(super) struct Snapshot {
    /// A spelling that means only this snapshot.
    pub(super) name: String,
    pub(super) snapshot: u32,
    /// The session that prevents the snapshot's expiry.
    pub(super) pinned_by: Mutex<Option<SessionId>>,
    /// The path and the attributes of each directory that a lookup has returned.
    pub(super) directories: Mutex<HashMap<InodeId, (Vec<Name>, Attr)>>,
    /// Successful lookups, each with its time.
    pub(super) found: Mutex<LruCache<(InodeId, Name), (Duration, Attr)>>,
}
