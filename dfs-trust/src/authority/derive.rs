//! Derives block keys and receipts from the authority's secret, with HKDF-SHA-256.

use super::ca::Authority;
use crate::{
    capability::{BlockKey, BlockKeys, tag},
    identity::certificate::IdentityId,
    secret::Secret,
};
use ring::{hkdf, hmac};
use serde::{Deserialize, Serialize};

/// A master's proof that its log reached a position. A standby minion cannot invent one (T11).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt(pub [u8; 32]);

impl Authority {
    /// The key of one minion for the hour `number`.
    pub fn block_key(&self, minion: IdentityId, number: u64) -> BlockKey {
        let purpose: [&[u8]; 3] = [b"block", &minion.0.to_le_bytes(), &number.to_le_bytes()];
        BlockKey::new(minion, number, self.derive(&purpose))
    }

    /// The keys of one minion for the hour `number` and its two neighbours.
    pub fn block_keys(&self, minion: IdentityId, number: u64) -> BlockKeys {
        let hours = number.saturating_sub(1)..=number.saturating_add(1);
        BlockKeys(hours.map(|hour| self.block_key(minion, hour)).collect())
    }

    /// Signs a position of the log.
    pub fn receipt(&self, position: &[u8]) -> Receipt {
        Receipt(tag(&self.receipt_key(), position))
    }

    /// Whether this authority signed the position.
    pub fn accepts(&self, receipt: &Receipt, position: &[u8]) -> bool {
        hmac::verify(&self.receipt_key(), position, &receipt.0).is_ok()
    }

    fn receipt_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.derive(&[b"receipt"]).expose())
    }

    fn derive(&self, purpose: &[&[u8]]) -> Secret<[u8; 32]> {
        let mut bytes = [0; 32];
        hkdf::Salt::new(hkdf::HKDF_SHA256, b"dfs 1")
            .extract(self.secret.expose())
            .expand(purpose, hkdf::HKDF_SHA256)
            .and_then(|output| output.fill(&mut bytes))
            .expect("the output has the length of one hash");
        Secret::new(bytes)
    }
}
