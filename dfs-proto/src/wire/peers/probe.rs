//! Probes whether a minion is reachable from this process.

use super::{peer::PoolSettings, pool::Pool};
use crate::{
    id::{FilesystemId, MinionId},
    service::MinionClient,
    wire::{dial_error::DialError, keyring::Keyring},
};
use std::sync::Arc;

/// Opens a new link to a minion, with a writer's choice of address, timeout and identity check.
pub async fn probe(
    keyring: &Keyring,
    filesystem: Option<FilesystemId>,
    minion: MinionId,
    addresses: &[String],
) -> Result<MinionClient, DialError> {
    let addresses: Vec<_> = addresses
        .iter()
        .filter_map(|text| text.parse().ok())
        .collect();
    let pool = Pool::new(PoolSettings {
        filesystem: Arc::new(move || filesystem),
        keyring: keyring.clone(),
        ..PoolSettings::default()
    });
    pool.control_of(minion, &addresses).await
}
