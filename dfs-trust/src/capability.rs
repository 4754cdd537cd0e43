//! Capabilities: the master's proof to a minion that an identity may use a block (T4).
//!
//! Each replica has its own key and HMAC, so a minion cannot forge a capability for another one.

use crate::{identity::certificate::IdentityId, secret::Secret};
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::{fmt, ops::Range, sync::OnceLock};

/// The use of a block that a capability allows.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Right {
    /// Read bytes.
    Read,
    /// Append and sync.
    Write,
    /// Query the state of a replica.
    Inspect,
}

/// The permission in a capability.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Terms {
    /// The allowed use.
    pub right: Right,
    /// The number of the block keys that sign the capability.
    pub key_number: u64,
    /// The holder.
    pub identity: IdentityId,
    /// The holder's session.
    pub session: u64,
    /// The allowed bytes of the block, or `None` for all.
    pub ranges: Option<Vec<Range<u32>>>,
}

impl Terms {
    /// Whether every byte of `wanted` is allowed. The ranges may touch, in any order.
    pub fn covers(&self, wanted: Range<u32>) -> bool {
        let Some(ranges) = &self.ranges else {
            return true;
        };
        let mut next = wanted.start;
        while next < wanted.end {
            match ranges.iter().find(|range| range.contains(&next)) {
                Some(range) => next = range.end,
                None => return false,
            }
        }
        true
    }
}

/// The reason why a minion rejects a capability.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The bytes are no capability.
    #[error("the capability is missing or damaged")]
    Malformed,
    /// The capability does not name this minion.
    #[error("the capability is for other minions")]
    OtherMinion,
    /// The minion has dropped the key.
    #[error("the capability has expired")]
    Expired,
    /// The minion has not received the key yet.
    #[error("the key of the capability has not arrived")]
    Early,
    /// The HMAC is wrong.
    #[error("the capability was not signed for this block by the present authority")]
    Forged,
}

/// The key that the master shares with one minion for one hour.
#[derive(Clone, Serialize, Deserialize)]
pub struct BlockKey {
    minion: IdentityId,
    number: u64,
    bytes: Secret<[u8; 32]>,
    /// Saves two of the five SHA-256 blocks of each use.
    #[serde(skip)]
    prepared: OnceLock<hmac::Key>,
}

impl BlockKey {
    pub(crate) fn new(minion: IdentityId, number: u64, bytes: Secret<[u8; 32]>) -> Self {
        BlockKey {
            minion,
            number,
            bytes,
            prepared: OnceLock::new(),
        }
    }

    /// The minion's identity.
    pub fn minion(&self) -> IdentityId {
        self.minion
    }

    /// The hour, as the master's log counts it.
    pub fn number(&self) -> u64 {
        self.number
    }

    fn hmac(&self) -> &hmac::Key {
        let prepare = || hmac::Key::new(hmac::HMAC_SHA256, self.bytes.expose());
        self.prepared.get_or_init(prepare)
    }
}

impl PartialEq for BlockKey {
    fn eq(&self, other: &Self) -> bool {
        (self.minion, self.number, &self.bytes) == (other.minion, other.number, &other.bytes)
    }
}

impl Eq for BlockKey {}

impl fmt::Debug for BlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlockKey({}, {}, ***)", self.minion, self.number)
    }
}

/// A minion's previous, present and next key.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockKeys(pub(crate) Vec<BlockKey>);

impl BlockKeys {
    fn numbered(&self, number: u64) -> Result<&BlockKey, Refusal> {
        match self.0.iter().find(|key| key.number == number) {
            Some(key) => Ok(key),
            None if self.0.iter().any(|key| key.number > number) => Err(Refusal::Expired),
            None => Err(Refusal::Early),
        }
    }
}

/// Terms, and for each replica an HMAC over the terms, all replicas, the file system and the block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Capability {
    terms: Terms,
    replicas: Vec<IdentityId>,
    tags: Vec<Secret<[u8; 32]>>,
}

impl Capability {
    /// Signs `terms` with one key of number `terms.key_number` for each replica.
    pub fn sign<'a>(
        terms: Terms,
        filesystem: u128,
        block: u64,
        keys: impl IntoIterator<Item = &'a BlockKey>,
    ) -> Self {
        let keys: Vec<&BlockKey> = keys.into_iter().collect();
        let replicas: Vec<IdentityId> = keys.iter().map(|key| key.minion).collect();
        let message = encode(&(filesystem, block, &terms, &replicas));
        let tags = keys
            .iter()
            .map(|key| Secret::new(tag(key.hmac(), &message)));
        Capability {
            terms,
            replicas,
            tags: tags.collect(),
        }
    }

    /// Returns the terms, if the master signed them for this block and the owner of `keys`.
    pub fn verify(
        &self,
        filesystem: u128,
        block: u64,
        keys: &BlockKeys,
    ) -> Result<&Terms, Refusal> {
        let key = keys.numbered(self.terms.key_number)?;
        let place = self.replicas.iter().position(|id| *id == key.minion);
        let tag = &self.tags[place.ok_or(Refusal::OtherMinion)?];
        let message = encode(&(filesystem, block, &self.terms, &self.replicas));
        hmac::verify(key.hmac(), &message, tag.expose()).map_err(|_| Refusal::Forged)?;
        Ok(&self.terms)
    }

    /// The terms, unverified.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// The identities of the replicas' minions, in the order of signing.
    pub fn replicas(&self) -> &[IdentityId] {
        &self.replicas
    }

    /// Encodes the capability. The caller must not log the result.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(&(&self.terms, &self.replicas, &self.tags))
    }

    /// Decodes a capability without verifying it.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Refusal> {
        let Ok(((terms, replicas, tags), [])) = postcard::take_from_bytes(bytes) else {
            return Err(Refusal::Malformed);
        };
        let decoded = Capability {
            terms,
            replicas,
            tags,
        };
        let complete = decoded.replicas.len() == decoded.tags.len();
        complete.then_some(decoded).ok_or(Refusal::Malformed)
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, Vec::with_capacity(160)).expect("integers and lists encode")
}

pub(crate) fn tag(key: &hmac::Key, message: &[u8]) -> [u8; 32] {
    let tag = hmac::sign(key, message);
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}
