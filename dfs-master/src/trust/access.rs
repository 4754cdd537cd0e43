//! The caller of one link, with its current rights.

use dfs_proto::{
    service::{Actor, Rights},
    wire::Caller,
};
use dfs_trust::Principal;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The state that all links of one identity share. Each link holds one reference.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) rights: Mutex<Rights>,
    pub(super) closed: CancellationToken,
}

/// An admitted link; cheap to clone.
#[derive(Clone, Debug)]
pub struct Access(Arc<Link>);

#[derive(Debug)]
struct Link {
    caller: Caller,
    from: String,
    uid: Option<u32>,
    shared: Arc<Shared>,
}

impl Access {
    pub(super) fn new(caller: Caller, from: &str, uid: Option<u32>, shared: Arc<Shared>) -> Access {
        let from = from.to_owned();
        Access(Arc::new(Link {
            caller,
            from,
            uid,
            shared,
        }))
    }

    /// The caller, as authenticated by the handshake.
    pub fn caller(&self) -> &Caller {
        &self.0.caller
    }

    /// The peer's address, for logs.
    pub fn from(&self) -> &str {
        &self.0.from
    }

    /// The identity that the caller has proved, or has named on the socket.
    pub fn principal(&self) -> Option<Principal> {
        self.0.caller.principal()
    }

    /// The caller's rights at this moment.
    pub fn rights(&self) -> Rights {
        *self.0.shared.rights.lock()
    }

    /// Cancelled when the identity is revoked.
    pub fn closed(&self) -> &CancellationToken {
        &self.0.shared.closed
    }

    /// The caller's name in the audit log.
    pub fn actor(&self) -> Actor {
        match (self.0.caller, self.0.uid) {
            (Caller::Certified { principal, .. }, _) => Actor::Identity(principal.id),
            (_, Some(uid)) => Actor::Uid(uid),
            (_, None) => Actor::Address(self.0.from.clone()),
        }
    }
}
