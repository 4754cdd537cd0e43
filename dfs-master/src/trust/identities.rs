//! The identity rows in memory, with their links and the revocations that minions must enforce.

use super::access::Shared;
use dfs_meta::tables::rows::IdentityRow;
use dfs_proto::{id::COUNTER_BITS, service::IdentityState};
use dfs_trust::{IdentityId, Principal};
use std::{collections::BTreeMap, sync::Arc};

pub(super) struct Entry {
    pub(super) row: IdentityRow,
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Identities {
    pub(super) entries: BTreeMap<IdentityId, Entry>,
    revoked: Vec<IdentityId>,
    /// Grows with each revocation, and from leader to leader.
    serial: u64,
}

impl Identities {
    pub(crate) fn of(epoch: u64) -> Identities {
        Identities {
            entries: BTreeMap::new(),
            revoked: Vec::new(),
            serial: epoch << COUNTER_BITS,
        }
    }

    /// Adopts a row from the tables, and applies it to the identity's open links.
    pub(super) fn update(&mut self, identity: IdentityId, row: IdentityRow) {
        let known = self.entries.remove(&identity);
        let shared = known.map(|entry| entry.shared).unwrap_or_default();
        *shared.rights.lock() = row.rights;
        if row.state == IdentityState::Revoked && !shared.closed.is_cancelled() {
            shared.closed.cancel();
            self.revoked.push(identity);
            self.serial += 1;
        }
        self.entries.insert(identity, Entry { row, shared });
    }

    /// The entry of an accepted identity, or the reason for refusing it.
    pub(super) fn active(&self, principal: Principal) -> Result<&Entry, String> {
        const REJOIN: &str = "join again with a token from `dfs invite`";
        let entry = self.entries.get(&principal.id);
        let entry = entry.filter(|entry| entry.row.role == principal.role);
        let entry = entry.ok_or_else(|| format!("{principal} is not known here: {REJOIN}"))?;
        match entry.row.state {
            IdentityState::Active => Ok(entry),
            IdentityState::Revoked => Err(format!(
                "{principal} {}: {REJOIN}",
                dfs_proto::wire::REVOKED
            )),
            IdentityState::Unconfirmed => Err(format!(
                "{principal} was restored from a backup, and waits for `dfs identity confirm`"
            )),
        }
    }

    pub(crate) fn revocations(&self) -> (u64, Vec<IdentityId>) {
        (self.serial, self.revoked.clone())
    }
}
