//! [`Keyring`], the handle that a process's pools and listeners share.

use super::{
    folders::Folders,
    state::{Keys, State},
};
use crate::{id::FilesystemId, wire::handshake::Secured};
use dfs_trust::{Credentials, FileError, Principal};
use parking_lot::Mutex;
use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};
use tokio::sync::watch;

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
