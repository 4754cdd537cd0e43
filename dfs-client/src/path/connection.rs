//! Finds the cluster and the identity as the `dfs` command does, and opens and ends the session.

use super::{
    cluster::Remote,
    session::{Session, Snapshot, Threads, new_remover},
};
use crate::{fs::Dfs, settings::Settings};
use dfs_host::{
    clock::SystemClock,
    clusters, identity,
    procfs::{self, mounts},
};
use dfs_proto::{
    change::{Remover, RemoverKind},
    mount::with_ports,
    wire::Address,
};
use dfs_trust::Role;
use nix::{
    errno::Errno,
    unistd::{AccessFlags, access},
};
use parking_lot::Mutex;
use std::{
    env,
    io::{Error, ErrorKind, Result},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Removals with shorter pauses between them are one command of `dfs undo`.
const COMMAND_PAUSE: Duration = Duration::from_secs(2);

/// The choices of [`FileSystem::connect_with`](super::FileSystem::connect_with).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The masters, as `--master` takes them. The default is `DFS_MASTER`, then the cluster of the current
    /// directory's mount, then that of this machine.
    pub master: Option<String>,
    /// The folder of a client's identity. The default is `DFS_IDENTITY`, then this machine's or this user's.
    pub identity: Option<PathBuf>,
    /// How long a call waits for a cluster that does not answer.
    pub timeout: Duration,
    /// Shows the whole file system as of a snapshot, and refuses changes. This is the snapshot's name or a time, as
    /// `dfs mount --at` takes them, or the result of [`FileSystem::snapshot`](super::FileSystem::snapshot).
    pub at: Option<String>,
    /// The size of the read cache. A smaller one than the default evicts the read-ahead of a large file.
    pub cache_bytes: u64,
    /// Lets a binding wait until no thread holds a lock of the library, before it forks. Each thread calls
    /// this with `false` before it sleeps, and with `true` afterwards.
    #[doc(hidden)]
    pub on_wake: fn(bool),
}

impl Default for Options {
    fn default() -> Options {
        Options {
            master: None,
            identity: None,
            timeout: Settings::default().operation_timeout,
            at: None,
            cache_bytes: 128 << 20,
            on_wake: |_| {},
        }
    }
}

/// A session that ends with its last user.
pub(super) struct Connection {
    pub(super) root: Remote,
    program: String,
    /// The command of the last removal, and the time of that removal.
    removal: Mutex<Option<(Remover, Duration)>>,
    has_ended: AtomicBool,
}

impl Connection {
    pub(super) fn open(options: &Options) -> Result<Connection> {
        let named = env::var_os("DFS_IDENTITY").filter(|folder| !folder.is_empty());
        let folder = options.identity.clone().or(named.map(PathBuf::from));
        let masters = masters(options, folder.as_deref())?;
        let keyring = match &folder {
            Some(folder) => identity::keyring(Some(folder), Role::Client)
                .map_err(|why| Error::new(ErrorKind::PermissionDenied, why))?,
            None => clusters::client_keyring(masters.first()),
        };
        let is_closed = |master: &Address| matches!(master, Address::Unix(socket) if access(socket, AccessFlags::W_OK) == Err(Errno::EACCES));
        if masters.iter().all(is_closed) {
            let why = "this user has no identity; `dfs invite client` on a master's machine prints a token for \
                       `dfs join TOKEN --identity ~/.config/dfs`";
            return Err(Error::new(ErrorKind::PermissionDenied, why));
        }
        let program = procfs::read("self", "comm")
            .unwrap_or_default()
            .trim()
            .to_owned();
        let settings = Settings {
            master: masters.iter().map(Address::to_string).collect(),
            host: procfs::host_name().unwrap_or_default(),
            purpose: format!("{program}, process {}", std::process::id()),
            operation_timeout: options.timeout.min(Settings::NO_TIMEOUT),
            cache_bytes: options.cache_bytes,
            dirty_bytes: 32 << 20,
            ..Settings::default()
        };
        let threads = Threads::start(options.on_wake)?;
        let dfs = threads.wait(Dfs::connect_briefly(
            settings,
            Arc::new(SystemClock),
            keyring,
        ))?;
        let connection = Connection {
            root: Remote::root(Session::new(dfs, threads)),
            program,
            removal: Mutex::default(),
            has_ended: AtomicBool::new(false),
        };
        if let Some(text) = &options.at {
            let session = &connection.root.session;
            let past = Snapshot::new(session, text)?;
            session.past.get_or_init(|| past);
        }
        Ok(connection)
    }

    /// The command to which a removal belongs now.
    pub(super) fn remover(&self) -> Remover {
        let (at, mut removal) = (&self.root.session, self.removal.lock());
        let now = at.dfs.now();
        let remover = match removal.take() {
            Some((remover, last)) if now < last + COMMAND_PAUSE => remover,
            _ => new_remover(&at.dfs, &at.user, RemoverKind::Other, &self.program),
        };
        removal.insert((remover, now)).0.clone()
    }

    pub(super) fn end(&self, deadline: Duration) -> Result<()> {
        let at = &self.root.session;
        match self.has_ended.swap(true, Ordering::Relaxed) {
            true => Ok(()),
            false => at.wait(at.dfs.shutdown(deadline)),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // As in std, only an explicit close reports a failure.
        let _ = self.end(self.root.session.dfs.settings().operation_timeout);
    }
}

fn masters(options: &Options, identity: Option<&Path>) -> Result<Vec<Address>> {
    let all = mounts::all().unwrap_or_default();
    let named = || {
        env::var("DFS_MASTER")
            .ok()
            .filter(|listed| !listed.is_empty())
    };
    let mounted = || {
        mounts::mount_of(&env::current_dir().ok()?, &all)?
            .master
            .clone()
    };
    let listed = match options.master.clone().or_else(named).or_else(mounted) {
        Some(listed) => listed,
        None => match &clusters::of_this_machine(identity, &all)[..] {
            [(only, _)] => only.clone(),
            several => {
                let each = Vec::from_iter(
                    several
                        .iter()
                        .map(|(master, why)| format!("{master} ({why})")),
                );
                let why = format!(
                    "this machine has several clusters; set DFS_MASTER to {}",
                    each.join(" or ")
                );
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
        },
    };
    let parse = |text: &str| with_ports(text.trim()).parse();
    let parsed: std::result::Result<_, _> = listed.split(',').map(parse).collect();
    parsed.map_err(|why| Error::new(ErrorKind::InvalidInput, why))
}
