//! The content of a keyring. Each handshake works on one consistent copy of it.

use crate::{id::FilesystemId, wire::handshake::Secured};
use dfs_trust::{Credentials, Principal, WallClock};
use std::sync::Arc;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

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
    pub(super) fn of(credentials: Credentials, former: Option<&Keys>) -> Arc<Keys> {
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
    pub(super) fn new(credentials: Option<Credentials>) -> State {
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

    pub(super) fn principal(&self) -> Option<Principal> {
        self.keys().map(|keys| keys.credentials.principal())
    }

    /// The addition to a listener's welcome; `None` in an open file system.
    pub(crate) fn secured(&self) -> Option<Secured> {
        let (principal, plain) = (self.principal(), self.plain.is_some());
        (principal.is_some() || !plain).then_some(Secured { principal, plain })
    }

    /// Sets the policy, and returns whether it changed.
    pub(super) fn allow_plain(&mut self, allowed: bool) -> bool {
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
    pub(super) fn follow(&mut self, id: Option<FilesystemId>, secured: Option<Secured>) -> bool {
        let before = self.principal();
        self.filesystem = id;
        let plain = secured.map_or(self.keys().is_none() && !self.needs_identity, |secured| {
            secured.plain
        });
        self.allow_plain(plain) || self.principal() != before
    }
}
