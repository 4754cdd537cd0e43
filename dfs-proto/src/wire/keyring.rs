//! A process's identity and its policy for plain TCP, which its pools and listeners share.
//!
//! Both change at run time, as files appear or are replaced. Each handshake works on one consistent copy.

use crate::{id::FilesystemId, wire::handshake::Secured};
use dfs_trust::{Credentials, FileError, Principal, WallClock};
use parking_lot::Mutex;
use std::{
    fmt, fs, io,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

/// The interval between checks of the identity's files.
const REREAD_EVERY: Duration = Duration::from_millis(500);

/// An identity that may still be missing, and the policy for plain TCP. Clones share both.
///
/// | Identity | Plain allowed | A TCP listener accepts |
/// |---|---|---|
/// | no | yes | plain links (the default) |
/// | yes | yes | both forms, while the machines of an open file system join |
/// | yes | no | TLS |
/// | no | no | nothing |
///
/// The master sets its policy. Every other keyring copies the policy from the master's welcome.
#[derive(Clone)]
pub struct Keyring(Arc<Shared>);

struct Shared {
    state: watch::Sender<State>,
    folders: Mutex<Folders>,
    /// A copy of the folders' problem, readable while a stuck disk blocks their lock.
    problem: Mutex<Option<String>>,
}

impl Default for Keyring {
    fn default() -> Keyring {
        Keyring::new(State::new(None), Folders::default())
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.principal()).finish()
    }
}

impl Keyring {
    fn new(state: State, folders: Folders) -> Keyring {
        Keyring(Arc::new(Shared {
            state: watch::Sender::new(state),
            problem: Mutex::new(folders.problem.clone()),
            folders: Mutex::new(folders),
        }))
    }

    /// A keyring without a folder.
    pub fn of(credentials: Credentials) -> Keyring {
        Keyring::new(State::new(Some(credentials)), Folders::default())
    }

    /// Uses the first of these folders that holds an identity, now or later.
    ///
    /// A thread rereads replaced files. A task could deadlock a mount that serves its own folder.
    pub fn watch(folders: Vec<PathBuf>) -> Keyring {
        let mut folders = Folders::new(folders);
        let mut state = State::new(folders.reread());
        if folders.problem.is_some() {
            // An unusable identity must not open a secured daemon's port.
            state.allow_plain(false);
        }
        let keyring = Keyring::new(state, folders);
        let shared = Arc::downgrade(&keyring.0);
        let thread = thread::Builder::new().name("identity".to_owned());
        if let Err(error) = thread.spawn(move || reread_while_used(&shared)) {
            tracing::warn!("cannot watch the identity's files; a change needs a restart: {error}");
        }
        keyring
    }

    /// Rereads changed files now. Blocking. Missing or unusable files leave the identity as it is.
    pub fn reload(&self) {
        let mut folders = self.0.folders.lock();
        if let Some(credentials) = folders.reread() {
            self.install(credentials);
        }
        let before = std::mem::replace(&mut *self.0.problem.lock(), folders.problem.clone());
        if let Some(problem) = folders
            .problem
            .as_ref()
            .filter(|_| before != folders.problem)
        {
            tracing::info!("the changed identity is not usable yet: {problem}");
        }
    }

    /// Uses these credentials for new links.
    pub fn install(&self, credentials: Credentials) {
        let loaded = self.state().loaded;
        let loaded = loaded.as_deref();
        if loaded.is_none_or(|keys| *keys.credentials != credentials) {
            tracing::info!("loaded the identity of {}", credentials.principal());
            let keys = Some(Keys::of(credentials, loaded));
            self.0.state.send_modify(|state| state.loaded = keys);
        }
    }

    /// Like [`Keyring::install`], but first saves the credentials in the folder in use. Blocking.
    pub fn replace(&self, credentials: Credentials) -> Result<(), FileError> {
        let folders = self.0.folders.lock();
        if let Some(folder) = &folders.chosen {
            credentials.save(folder)?;
        }
        self.install(credentials);
        Ok(())
    }

    /// The current credentials.
    pub fn credentials(&self) -> Option<Arc<Credentials>> {
        let state = self.0.state.borrow();
        state.keys().map(|keys| keys.credentials.clone())
    }

    /// The current identity's number and role.
    pub fn principal(&self) -> Option<Principal> {
        self.0.state.borrow().principal()
    }

    /// The folder that the identity came from.
    pub fn folder(&self) -> Option<PathBuf> {
        self.0.folders.lock().chosen.clone()
    }

    /// Why the identity's files are unusable, if they exist.
    pub fn problem(&self) -> Option<String> {
        self.0.problem.lock().clone()
    }

    /// Sets the policy. Forbidding plain TCP closes the accepted plain links. It also closes the
    /// master's links to mounts and minions, which then redial and learn the policy.
    pub fn allow_plain(&self, allowed: bool) {
        let state = &self.0.state;
        state.send_if_modified(|state| state.allow_plain(allowed));
    }

    /// Forbids TCP in both directions while the identity is missing, for a daemon that has had one.
    pub fn require_identity(&self) {
        self.0
            .state
            .send_modify(|state| state.needs_identity = true);
        self.allow_plain(false);
    }

    /// Whether plain TCP is allowed.
    pub fn allows_plain(&self) -> bool {
        self.0.state.borrow().plain.is_some()
    }

    /// Completes at the first change of the credentials or the policy after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + '_ {
        let mut changes = self.0.state.subscribe();
        async move { changes.changed().await.expect("the keyring is borrowed") }
    }

    pub(crate) fn state(&self) -> State {
        self.0.state.borrow().clone()
    }

    /// Adopts the file system and the policy that a master has announced.
    pub(crate) fn follow(&self, filesystem: Option<FilesystemId>, secured: Option<Secured>) {
        let state = &self.0.state;
        state.send_if_modified(|state| state.follow(filesystem, secured));
    }
}

/// Polls, because the folders may not exist yet, and a container's secrets change by symbolic link.
fn reread_while_used(shared: &Weak<Shared>) {
    loop {
        thread::park_timeout(REREAD_EVERY);
        match shared.upgrade() {
            Some(shared) => Keyring(shared).reload(),
            None => return,
        }
    }
}

/// Credentials with their TLS configurations.
pub(crate) struct Keys {
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) connector: TlsConnector,
    pub(crate) acceptor: TlsAcceptor,
    /// Cancelled when one of the trusted CAs has ended.
    pub(crate) distrusted: CancellationToken,
}

impl Keys {
    /// Prepares the credentials that replace `former`.
    fn of(credentials: Credentials, former: Option<&Keys>) -> Arc<Keys> {
        let mut distrusted = CancellationToken::new();
        if let Some(former) = former {
            let trusted = &credentials.certificates().authorities;
            let mut before = former.credentials.certificates().authorities.iter();
            match before.all(|ca| trusted.contains(ca)) {
                true => distrusted = former.distrusted.clone(),
                false => former.distrusted.cancel(),
            }
        }
        Arc::new(Keys {
            distrusted,
            connector: credentials.dial_config(WallClock::system()).into(),
            acceptor: credentials.accept_config(WallClock::system()).into(),
            credentials: Arc::new(credentials),
        })
    }

    pub(crate) fn filesystem(&self) -> FilesystemId {
        FilesystemId(self.credentials.filesystem())
    }
}

/// The identity and the policy at one moment.
#[derive(Clone)]
pub(crate) struct State {
    /// The identity, of any file system.
    pub(crate) loaded: Option<Arc<Keys>>,
    /// Present while plain TCP is allowed, and cancelled afterwards.
    pub(crate) plain: Option<CancellationToken>,
    /// Whether to dial no TCP address while the identity is missing.
    pub(crate) needs_identity: bool,
    /// The file system of the master that answered last.
    filesystem: Option<FilesystemId>,
}

impl State {
    /// Plain TCP starts out allowed only without an identity (T1).
    fn new(credentials: Option<Credentials>) -> State {
        State {
            plain: credentials.is_none().then(CancellationToken::new),
            loaded: credentials.map(|first| Keys::of(first, None)),
            needs_identity: false,
            filesystem: None,
        }
    }

    /// The identity, unless the master belongs to another file system. A machine's default identity
    /// must not disturb an unrelated cluster on that machine.
    pub(crate) fn keys(&self) -> Option<&Keys> {
        let fits = |keys: &&Keys| self.filesystem.is_none_or(|id| id == keys.filesystem());
        self.loaded.as_deref().filter(fits)
    }

    fn principal(&self) -> Option<Principal> {
        self.keys().map(|keys| keys.credentials.principal())
    }

    /// The addition to a listener's welcome; `None` in an open file system.
    pub(crate) fn secured(&self) -> Option<Secured> {
        let (principal, plain) = (self.principal(), self.plain.is_some());
        (principal.is_some() || !plain).then_some(Secured { principal, plain })
    }

    /// Sets the policy, and returns whether it changed.
    fn allow_plain(&mut self, allowed: bool) -> bool {
        if allowed == self.plain.is_some() {
            return false;
        }
        match self.plain.take() {
            Some(links) => links.cancel(),
            None => self.plain = Some(CancellationToken::new()),
        }
        true
    }

    /// Adopts a master's file system and policy, and returns whether the policy or identity changed.
    fn follow(&mut self, id: Option<FilesystemId>, secured: Option<Secured>) -> bool {
        let before = self.principal();
        self.filesystem = id;
        let plain = secured.map_or(self.keys().is_none() && !self.needs_identity, |secured| {
            secured.plain
        });
        self.allow_plain(plain) || self.principal() != before
    }
}

/// A file's inode, length and change time.
type Stamp = Result<(u64, u64, i64, i64), io::ErrorKind>;

/// The folders that may hold an identity, in order of preference.
#[derive(Default)]
struct Folders {
    candidates: Vec<PathBuf>,
    stamps: Vec<Stamp>,
    /// The folder in use. The choice is final, so that damage never selects another identity.
    chosen: Option<PathBuf>,
    /// Why the last attempt could not use the files that exist.
    problem: Option<String>,
    /// Whether that problem is more than a missing permission.
    damaged: bool,
}

impl Folders {
    fn new(candidates: Vec<PathBuf>) -> Folders {
        Folders {
            candidates,
            ..Folders::default()
        }
    }

    /// Returns the identity if its files have changed since the last call and are usable.
    fn reread(&mut self) -> Option<Credentials> {
        let files = self.candidates.iter();
        let files = files.flat_map(|folder| Credentials::FILES.map(|name| folder.join(name)));
        let stamps: Vec<Stamp> = files.map(stamp).collect();
        if stamps == self.stamps && !self.damaged {
            return None;
        }
        (self.stamps, self.problem, self.damaged) = (stamps, None, false);
        for folder in self.candidates.clone() {
            match Credentials::load(&folder) {
                Ok(None) => {}
                Ok(Some(credentials)) => {
                    self.candidates = vec![folder.clone()];
                    (self.chosen, self.problem) = (Some(folder), None);
                    return Some(credentials);
                }
                Err(error) => {
                    self.problem = Some(error.to_string());
                    self.damaged = !error.is_denied();
                    if self.damaged {
                        break;
                    }
                }
            }
        }
        None
    }
}

fn stamp(file: PathBuf) -> Stamp {
    let found = fs::metadata(file).map_err(|error| error.kind())?;
    Ok((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}
