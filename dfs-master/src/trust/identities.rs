//! The identity rows in memory, with their links, their sessions and minion numbers (T3), and the revocations
//! that minions must enforce.
//!
//! A session or number from the time before `dfs init` has no owner until an identity adopts it.

use super::access::Shared;
use dfs_meta::{reader::Reader, tables::rows::IdentityRow};
use dfs_proto::{
    error::FsError,
    id::{COUNTER_BITS, MinionId, SessionId},
    service::IdentityState,
};
use dfs_trust::{IdentityId, Principal};
use parking_lot::RwLock;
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

/// The owners. No other lock is taken under these, so any thread may query them.
pub struct Owners {
    sessions: RwLock<BTreeMap<SessionId, IdentityId>>,
    minions: RwLock<BTreeMap<MinionId, IdentityId>>,
}

impl Owners {
    pub(crate) fn load(reader: &Reader) -> Result<Owners, FsError> {
        let sessions = reader.sessions(SessionId(0), usize::MAX)?.into_iter();
        let sessions = sessions.filter_map(|(session, row)| Some((session, row.owner?)));
        let minions = reader.minions()?.into_iter();
        let minions = minions.filter_map(|(minion, row)| Some((minion, row.owner?)));
        Ok(Owners {
            sessions: RwLock::new(sessions.collect()),
            minions: RwLock::new(minions.collect()),
        })
    }

    /// The owner of a session.
    pub fn of_session(&self, session: SessionId) -> Option<IdentityId> {
        self.sessions.read().get(&session).copied()
    }

    /// The sessions of an identity, including those that ended since the last tick.
    pub fn sessions_of(&self, identity: IdentityId) -> Vec<SessionId> {
        owned(&self.sessions.read(), identity).collect()
    }

    /// The owner of a minion number.
    pub fn of_minion(&self, minion: MinionId) -> Option<IdentityId> {
        self.minions.read().get(&minion).copied()
    }

    /// The lowest minion number of an identity.
    pub fn minion_of(&self, identity: IdentityId) -> Option<MinionId> {
        owned(&self.minions.read(), identity).next()
    }

    /// The minion numbers of an identity. A machine that ran several minions before it joined has
    /// more than one.
    pub fn minions_of(&self, identity: IdentityId) -> Vec<MinionId> {
        owned(&self.minions.read(), identity).collect()
    }

    /// Drops the owner of a removed minion.
    pub fn remove_minion(&self, minion: MinionId) {
        self.minions.write().remove(&minion);
    }

    /// Drops the owners of ended sessions.
    pub fn sweep(&self, is_open: impl Fn(SessionId) -> bool) {
        let sessions: Vec<SessionId> = self.sessions.read().keys().copied().collect();
        for ended in sessions.iter().filter(|session| !is_open(**session)) {
            self.sessions.write().remove(ended);
        }
    }

    pub(super) fn set_session(&self, session: SessionId, owner: IdentityId) {
        self.sessions.write().insert(session, owner);
    }

    pub(crate) fn set_minion(&self, minion: MinionId, owner: IdentityId) {
        self.minions.write().insert(minion, owner);
    }
}

fn owned<T: Copy>(all: &BTreeMap<T, IdentityId>, identity: IdentityId) -> impl Iterator<Item = T> {
    all.iter()
        .filter(move |(_, owner)| **owner == identity)
        .map(|(item, _)| *item)
}
