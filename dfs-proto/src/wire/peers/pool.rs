//! A connection pool that dials peers on demand and reconnects after failures.
//!
//! Each peer has one control link, so that small calls never queue behind bulk data. It also has
//! several bulk links; a key always maps to the same one, which preserves order. Calls to an
//! unreachable peer fail fast until the next attempt is due. The pool detects a broken link and
//! replaces it on the next call.

use super::peer::{Expected, ExpectedMinion, Peer, PoolSettings};
use crate::wire::{client::Client, dial_error::DialError, keyring::Keyring, transport::Address};
use dfs_trust::IdentityId;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::time::Instant;

/// Links to many peers. Clones share them.
pub struct Pool<C> {
    settings: Arc<PoolSettings>,
    peers: Arc<Mutex<Peers<C>>>,
}

/// Keyed by address list, with one entry per minion expected at those addresses.
type Peers<C> = HashMap<Vec<Address>, Vec<Entry<C>>>;

struct Entry<C> {
    peer: Arc<Peer<C>>,
    used: Instant,
}

impl<C> Clone for Pool<C> {
    fn clone(&self) -> Self {
        Pool {
            settings: self.settings.clone(),
            peers: self.peers.clone(),
        }
    }
}

impl<C: Client> Pool<C> {
    /// A pool without links.
    pub fn new(settings: PoolSettings) -> Pool<C> {
        Pool {
            settings: Arc::new(settings),
            peers: Arc::default(),
        }
    }

    /// The link for small calls to the peer at these addresses.
    pub async fn control(&self, peer: &[Address]) -> Result<C, DialError> {
        self.peer(Expected::default(), peer).client(0).await
    }

    /// Whether the link of [`Pool::control`] is open.
    pub fn has_control(&self, peer: &[Address]) -> bool {
        self.peer(Expected::default(), peer).is_open(0)
    }

    /// The bulk link to the peer at these addresses. Equal keys use the same link.
    pub async fn bulk(&self, peer: &[Address], key: u64) -> Result<C, DialError> {
        self.peer(Expected::default(), peer)
            .client(self.slot_of(key))
            .await
    }

    /// Like [`Pool::control`], but verifies that the peer is this minion.
    pub async fn control_of(
        &self,
        minion: impl Into<ExpectedMinion>,
        peer: &[Address],
    ) -> Result<C, DialError> {
        self.peer(Expected::minion(minion), peer).client(0).await
    }

    /// Like [`Pool::bulk`], but verifies that the peer is this minion.
    pub async fn bulk_of(
        &self,
        minion: impl Into<ExpectedMinion>,
        peer: &[Address],
        key: u64,
    ) -> Result<C, DialError> {
        self.peer(Expected::minion(minion), peer)
            .client(self.slot_of(key))
            .await
    }

    /// Like [`Pool::bulk`], but verifies that the peer has this identity.
    pub async fn bulk_of_identity(
        &self,
        identity: IdentityId,
        peer: &[Address],
        key: u64,
    ) -> Result<C, DialError> {
        let expected = Expected {
            minion: None,
            identity: Some(identity),
        };
        self.peer(expected, peer).client(self.slot_of(key)).await
    }

    /// A number that changes whenever a peer's control link, or else one of its bulk links, opens or
    /// makes [progress](crate::wire::LinkWatch::progress).
    pub fn progress(&self, peer: &[Address], of_bulk: bool) -> u64 {
        let peers = self.peers.lock();
        let entries = peers.get(peer).into_iter().flatten();
        entries.map(|entry| entry.peer.progress(of_bulk)).sum()
    }

    /// The keyring that the pool dials with.
    pub fn keyring(&self) -> &Keyring {
        &self.settings.keyring
    }

    /// The pool's configuration.
    pub fn settings(&self) -> &PoolSettings {
        &self.settings
    }

    /// Drops a peer's closed links before the next call would. Returns whether there were any.
    pub fn drop_link(&self, peer: &[Address]) -> bool {
        let mut any = false;
        for entry in self.peers.lock().get(peer).into_iter().flatten() {
            any |= entry.peer.drop_ended();
        }
        any
    }

    /// Makes later calls dial a peer anew, because its open links may lead nowhere. Calls in flight
    /// keep their links.
    pub fn reset(&self, peer: &[Address]) {
        self.peers.lock().remove(peer);
    }

    /// Returns the bulk slot for `key`; slot 0 is the control link.
    fn slot_of(&self, key: u64) -> usize {
        let links = self.settings.bulk_links.max(1) as u64;
        // Consecutive blocks, and consecutive parts of one, get different links.
        1 + usize::try_from(key % links).expect("fewer than 2^32 links")
    }

    fn peer(&self, expected: Expected, addresses: &[Address]) -> Arc<Peer<C>> {
        let now = Instant::now();
        let mut peers = self.peers.lock();
        let known = peers.get_mut(addresses).into_iter().flatten();
        for entry in known {
            if entry.peer.expected() == expected {
                entry.used = now;
                return entry.peer.clone();
            }
        }
        self.evict(&mut peers, now);
        let links = 1 + self.settings.bulk_links.max(1);
        let peer = Arc::new(Peer::new(self.settings.clone(), links, addresses, expected));
        let entry = Entry {
            peer: peer.clone(),
            used: now,
        };
        peers.entry(addresses.to_vec()).or_default().push(entry);
        peer
    }

    /// Evicts idle peers, then the least recently used one if the pool is still full. Calls in
    /// flight keep their links until they complete.
    fn evict(&self, peers: &mut Peers<C>, now: Instant) {
        let keep_since = |since: Instant, peers: &mut Peers<C>| {
            peers.retain(|_, entries| {
                entries.retain(|entry| entry.used >= since);
                !entries.is_empty()
            });
        };
        if let Some(since) = now.checked_sub(self.settings.idle) {
            keep_since(since, peers);
        }
        let mut used: Vec<_> = peers.values().flatten().map(|entry| entry.used).collect();
        if used.len() >= self.settings.peers_max.max(1) {
            used.sort_unstable();
            let surplus = used.len() + 1 - self.settings.peers_max.max(1);
            match used.get(surplus) {
                Some(since) => keep_since(*since, peers),
                None => peers.clear(),
            }
        }
    }
}
