//! A command's session with one cluster, for threads that block.

use super::tree::unique;
use crate::{
    admin::{Admin, this_user},
    failure::{Failure, machine},
    keyring::keyring,
    place::Masters,
};
use dfs_client::{Dfs, Error, Settings};
use dfs_host::{clock::SystemClock, procfs, runtime::runtime, settings::show_bytes, task};
use dfs_proto::{
    change::{Caller, Remover, RemoverKind},
    checksum::Crc32c,
    error::FsError,
    service::User,
};
use nix::sys::stat::{Mode, umask};
use std::{
    io::{self, ErrorKind},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};
use tokio::runtime::Handle;

/// A command reads each byte once, so the cache holds only the read-ahead.
const CACHE_BYTES: u64 = 128 << 20;

/// A client, and the user for which it works.
pub(super) struct Session {
    pub(super) dfs: Dfs,
    pub(super) masters: Masters,
    pub(super) user: User,
    pub(super) caller: Caller,
    /// Makes all removals one command of `dfs undo`.
    pub(super) remover: Remover,
    /// The time for which calls may wait while nothing moves.
    pub(super) patience: Duration,
    runtime: Handle,
    /// The calls that have begun, and those that have ended.
    calls: [AtomicU64; 2],
}

impl Session {
    /// Opens a session with the masters that `admin` has reached.
    pub(super) async fn open(
        admin: &Admin,
        command: &str,
        timeout: Duration,
    ) -> Result<Session, Failure> {
        let (usual, masters) = (Settings::default(), admin.masters.clone());
        let others = masters
            .addresses
            .iter()
            .filter(|one| **one != admin.address);
        let settings = Settings {
            master: [&admin.address]
                .into_iter()
                .chain(others)
                .map(ToString::to_string)
                .collect(),
            host: procfs::host_name().unwrap_or_default(),
            purpose: command.to_owned(),
            // The command watches for silence instead.
            operation_timeout: Settings::NO_TIMEOUT,
            cache_bytes: CACHE_BYTES,
            ..usual
        };
        let [high, low, ..] = Crc32c::of(settings.host.as_bytes()).0.to_be_bytes();
        // This runtime never ends, because a thread may still wait in it when the command exits.
        let threads = runtime(None).map_err(machine("start"))?;
        let runtime = threads.handle().clone();
        thread::spawn(move || threads.block_on(std::future::pending::<()>()));
        let connecting = Dfs::connect_as(settings, Arc::new(SystemClock), keyring().clone());
        let patience = usual.operation_timeout.max(timeout);
        let dfs = tokio::time::timeout(patience, task::spawn_on(&runtime, connecting)).await;
        let dfs = dfs
            .map_err(|_| Failure::Abandoned(masters.listed()))?
            .expect("a panic aborts");
        let dfs = dfs.map_err(as_io).map_err(machine("open a session"))?;
        dfs.enable_write_behind();
        let (mut user, mask) = (this_user(), umask(Mode::all()));
        umask(mask);
        if user.uid == 0 && dfs.squashes_root() {
            user.squash();
        }
        Ok(Session {
            caller: Caller {
                uid: user.uid,
                gid: user.gid,
                umask: u16::try_from(mask.bits()).expect("nine bits"),
            },
            remover: Remover {
                command: Remover::with_origin(unique(), u16::from_be_bytes([high, low])),
                began: dfs.master_time(),
                uid: user.uid,
                kind: RemoverKind::Tool,
                program: command.to_owned(),
            },
            dfs,
            masters,
            user,
            runtime,
            patience,
            calls: Default::default(),
        })
    }

    /// Blocks this thread until a call of the client has ended.
    pub(super) fn wait<T>(&self, call: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        // All calls with one type of result thus share the runtime's code.
        let call: Pin<&mut dyn Future<Output = _>> = pin!(call);
        self.calls[0].fetch_add(1, Ordering::Relaxed);
        let result = self.runtime.block_on(call);
        self.calls[1].fetch_add(1, Ordering::Relaxed);
        result.map_err(as_io)
    }

    /// A number that grows with any progress, or `None` while no call waits.
    pub(super) fn progress(&self) -> Option<u64> {
        let [begun, ended] = self
            .calls
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed));
        (begun > ended).then(|| ended + self.dfs.traffic())
    }
}

/// Gives an error the kind by which the commands decide.
fn as_io(error: Error) -> io::Error {
    let kind = match &error {
        Error::Refused(FsError::NotFound | FsError::Stale(_)) => {
            return io::Error::from_raw_os_error(libc::ENOENT);
        }
        Error::Refused(FsError::Exists) => ErrorKind::AlreadyExists,
        Error::Refused(FsError::NotPermitted | FsError::Denied(_)) => ErrorKind::PermissionDenied,
        Error::Refused(FsError::NoSpace(_)) => ErrorKind::StorageFull,
        Error::Refused(FsError::ReadOnly(_)) => ErrorKind::ReadOnlyFilesystem,
        Error::Refused(FsError::QuotaOfBytes { limit, .. }) => {
            return over_quota(&show_bytes(*limit));
        }
        Error::Refused(FsError::QuotaOfInodes { limit, .. }) => {
            return over_quota(&format!("{limit} inodes"));
        }
        Error::Refused(FsError::TooFewMinions { .. }) | Error::TimedOut { .. } => {
            ErrorKind::TimedOut
        }
        Error::Refused(_) | Error::NoReplica { .. } => ErrorKind::Other,
        Error::HandleLost(_) => {
            let why = "other work has overtaken this command during a pause; repeat it, and see `dfs conflicts`";
            return io::Error::new(ErrorKind::NotConnected, why);
        }
        Error::SessionLost
        | Error::PerhapsUnsynced(_)
        | Error::NotAnAddress(_)
        | Error::OtherFilesystem { .. }
        | Error::Unfitting(_)
        | Error::Interrupted
        | Error::ShutDown => ErrorKind::NotConnected,
    };
    io::Error::new(kind, error)
}

fn over_quota(limit: &str) -> io::Error {
    let why = format!(
        "it exceeds a quota of {limit}, in which a replaced file counts until the end; see `dfs quota show`"
    );
    io::Error::new(ErrorKind::QuotaExceeded, why)
}
