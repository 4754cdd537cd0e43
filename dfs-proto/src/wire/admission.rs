//! The caller behind an accepted link, and a listener's rules for admitting callers.

use super::{
    handshake::{Greeting, Refusal, ServiceKind, Welcome},
    keyring::Keyring,
};
use crate::log::SignedMark;
use dfs_trust::{KeyHash, Principal};
use std::sync::Arc;

/// The characters of a denial's reason that fit into a handshake record.
const REASON_CHARS_MAX: usize = 250;

/// The dialer of a link, as far as the transport proves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A process of the daemon's user or of root on the Unix socket, or this process.
    Local {
        /// The identity that the caller names, without proof.
        principal: Option<Principal>,
    },
    /// Any peer on plain TCP.
    Open,
    /// A peer on TLS without a certificate: a joining machine.
    Anonymous,
    /// A peer on TLS with a certificate of this file system. The identity may have been revoked.
    Certified {
        /// The identity in the certificate.
        principal: Principal,
        /// The hash of the certificate's key.
        key: KeyHash,
        /// Whether an external issuer signed the certificate.
        external: bool,
    },
}

impl Caller {
    /// The caller's proven or named identity.
    pub fn principal(&self) -> Option<Principal> {
        match *self {
            Caller::Local { principal } => principal,
            Caller::Certified { principal, .. } => Some(principal),
            Caller::Open | Caller::Anonymous => None,
        }
    }
}

type Check = dyn Fn(&Caller, ServiceKind) -> Result<(), String> + Send + Sync;
type Redirect = dyn Fn(ServiceKind) -> Option<Vec<String>> + Send + Sync;
type Notices = dyn Fn() -> Vec<SignedMark> + Send + Sync;
type Note = dyn Fn(&str, &str) + Send + Sync;

/// The rules of one listener. Its builder methods describe the fields.
#[derive(Clone, Default)]
pub(crate) struct Admission {
    pub(crate) offered: Vec<ServiceKind>,
    pub(crate) keyring: Keyring,
    pub(crate) joining: Option<ServiceKind>,
    pub(crate) redirect: Option<Arc<Redirect>>,
    pub(crate) check: Option<Arc<Check>>,
    pub(crate) notices: Option<Arc<Notices>>,
    pub(crate) on_refusal: Option<Arc<Note>>,
}

impl Admission {
    /// Decides on a greeting. `plain` is the policy at the start of the handshake.
    pub(crate) fn judge(
        &self,
        caller: &Caller,
        greeting: &Greeting,
        welcome: &Welcome,
        plain: bool,
    ) -> Result<(), Refusal> {
        let service = greeting.service;
        if let (Some(dialer), Some(listener)) = (greeting.filesystem, welcome.filesystem)
            && dialer != listener
        {
            return Err(Refusal::Filesystem { listener, dialer });
        }
        if !self.offered.is_empty() && !self.offered.contains(&service) {
            return Err(Refusal::Service(service));
        }
        let admitted = match caller {
            Caller::Open => plain,
            Caller::Anonymous => self.joining == Some(service),
            Caller::Local { .. } | Caller::Certified { .. } => true,
        };
        if !admitted {
            return Err(Refusal::NoIdentity);
        }
        if let Some(masters) = self.redirect.as_ref().and_then(|to| to(service)) {
            return Err(Refusal::NotLeader(masters));
        }
        let checked = self
            .check
            .as_ref()
            .map_or(Ok(()), |check| check(caller, service));
        checked.map_err(|why| Refusal::Denied(why.chars().take(REASON_CHARS_MAX).collect()))
    }
}
