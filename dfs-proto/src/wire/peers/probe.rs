//! Probes whether a minion is reachable from this process, and which faults a master sees.

use super::{peer::PoolSettings, pool::Pool};
use crate::{
    id::{FilesystemId, MinionId},
    service::MinionClient,
    timing::LINK_SILENCE,
    wire::{dial_error::DialError, keyring::Keyring},
};
use crate::{
    service::{Findings, LocatorClient},
    wire::{client::Client, deadline::within, dial::Dialed},
};
use std::sync::Arc;
use std::time::Duration;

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
        dial_wait: LINK_SILENCE,
        ..PoolSettings::default()
    });
    pool.control_of(minion, &addresses).await
}

/// Asks the master behind a `Locator` link. A silent master has none.
pub async fn findings(dialed: Dialed, timeout: Duration) -> Findings {
    let locator = LocatorClient::over(dialed.link);
    locator.findings(within(timeout)).await.unwrap_or_default()
}
