//! The block keys and revocations from the latest heartbeat reply, and the file `secured`, which keeps the
//! blocks closed after the loss of the identity (T1).
//!
//! Keys and revocations are held only in memory. A minion without a master cannot learn of revocations, so it
//! stops accepting capabilities (T6).

use crate::store::Store;
use dfs_host::{clock::Clock, task, threads};
use dfs_proto::{
    block,
    error::BlockError,
    id::{BlockId, FilesystemId},
    minion::BlockAccess,
    wire::Caller,
};
use dfs_trust::{BlockKeys, Capability, IdentityId};
use parking_lot::RwLock;
use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long a heartbeat's reply stays valid (T6).
const TERM: Duration = Duration::from_secs(60);

struct Keys {
    filesystem: FilesystemId,
    set: BlockKeys,
    until: Duration,
}

#[derive(Default)]
struct State {
    keys: Option<Keys>,
    revocations: u64,
    revoked: HashSet<IdentityId>,
    /// Closes all links of an identity.
    links: HashMap<IdentityId, CancellationToken>,
}

/// Verifies capabilities and excludes revoked identities.
pub(crate) struct Gate {
    clock: Arc<dyn Clock>,
    state: RwLock<State>,
}

impl Gate {
    /// Creates a gate without keys.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Gate {
        Gate {
            clock,
            state: RwLock::default(),
        }
    }

    /// The monotonic time.
    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// The version of the revocations in force.
    pub(crate) fn revocations(&self) -> u64 {
        self.state.read().revocations
    }

    /// Applies the reply to a request that left at `sent`, and closes revoked identities' links.
    pub(crate) fn update(&self, filesystem: FilesystemId, access: BlockAccess, sent: Duration) {
        let mut state = self.state.write();
        state.keys = Some(Keys {
            filesystem,
            set: access.keys,
            until: sent + TERM,
        });
        let Some(revoked) = access.revoked else {
            return;
        };
        for identity in &revoked {
            if let Some(links) = state.links.remove(identity) {
                tracing::info!(%identity, "identity revoked; its links are closed");
                links.cancel();
            }
        }
        state.revoked = revoked.into_iter().collect();
        state.revocations = access.revocations;
    }

    /// Rejects a revoked caller.
    pub(crate) fn admit(&self, caller: &Caller) -> Result<(), String> {
        match caller
            .principal()
            .filter(|principal| self.is_revoked(principal.id))
        {
            Some(principal) => Err(format!("{principal} is revoked")),
            None => Ok(()),
        }
    }

    pub(super) fn is_revoked(&self, identity: IdentityId) -> bool {
        self.state.read().revoked.contains(&identity)
    }

    /// Returns the token that ends a caller's link, at its revocation or at the daemon's `stop`.
    pub(crate) fn closing(&self, caller: &Caller, stop: &CancellationToken) -> CancellationToken {
        let Some(principal) = caller.principal() else {
            return stop.clone();
        };
        let mut state = self.state.write();
        let token = stop.child_token();
        if state.revoked.contains(&principal.id) {
            token.cancel();
            return token;
        }
        state.links.entry(principal.id).or_insert(token).clone()
    }

    /// Returns the capability if the master signed it for this block and minion with a current key.
    pub(super) fn verify(
        &self,
        presented: &block::Capability,
        block: BlockId,
    ) -> Result<Capability, BlockError> {
        let now = self.now();
        let state = self.state.read();
        let Some(keys) = state.keys.as_ref().filter(|keys| now < keys.until) else {
            let why = "it has no contact with a master, and cannot verify capabilities";
            return Err(BlockError::Unavailable(why.to_owned()));
        };
        let verified = Capability::from_bytes(&presented.0).and_then(|capability| {
            capability.verify(keys.filesystem.0, block.0, &keys.set)?;
            Ok(capability)
        });
        verified.map_err(|refusal| {
            tracing::debug!(%block, ?refusal, "capability rejected");
            BlockError::Unauthorized(block)
        })
    }
}

const FILE: &str = "secured";

/// Whether this minion has ever registered with an identity.
pub(crate) fn is_secured(store: &Store) -> bool {
    store
        .drives()
        .iter()
        .any(|drive| drive.disk.open(FILE).is_ok())
}

/// Creates the file on each disk that lacks it. The next registration retries after a failure.
pub(crate) fn record_secured(store: &Store) {
    let drives = store.drives().into_iter();
    for drive in drives.filter(|drive| drive.failed().is_none()) {
        // A stuck disk must not delay the heartbeats.
        task::spawn(threads::blocking(move || {
            let created = drive.disk.create(FILE);
            if let Err(error) = created.and_then(|_| drive.disk.sync_folder(""))
                && error.kind() != io::ErrorKind::AlreadyExists
            {
                tracing::warn!("cannot write {}/{FILE}: {error}", drive.path);
            }
        }));
    }
}
