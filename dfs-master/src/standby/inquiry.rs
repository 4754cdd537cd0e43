//! Asks minions how far their standby copies reach. This is the only link that a master opens.
//!
//! A replaced master must ask, because its minions poll another address.

use dfs_proto::{
    id::FilesystemId,
    log::{Kept, LogReceipt, StandbyFile},
    minion::Registration,
    service::MinionClient,
    wire::{Address, Client, Greeting, Keyring, ServiceKind, dial_as, within},
};
use dfs_trust::{Authority, IdentityId, Principal, Role};
use std::time::Duration;

/// A minion's description of its standby copy.
pub struct Testimony {
    /// The minion's address.
    pub at: Address,
    /// The copy's position.
    pub kept: Kept,
    client: MinionClient,
}

/// Credentials with which minions hand out their standby copies; they are never saved.
pub fn keyring_of(authority: Option<&Authority>) -> Keyring {
    // No leader has epoch 0, so this number belongs to no identity.
    let master = Principal {
        id: IdentityId::of(0, 1),
        role: Role::Master,
    };
    let credentials = authority.map(|authority| authority.credentials(master));
    credentials.map(Keyring::of).unwrap_or_default()
}

impl Testimony {
    /// Asks one minion. Returns `None` if it has no intact copy or is silent for `patience`.
    pub async fn of(
        minion: &Registration,
        filesystem: FilesystemId,
        keyring: &Keyring,
        patience: Duration,
    ) -> Option<Testimony> {
        let at: Address = minion.addresses.first()?.parse().ok()?;
        let greeting = Greeting {
            service: ServiceKind::Minion,
            filesystem: Some(filesystem),
        };
        let asking = async {
            let dialed = dial_as(keyring, &at, &greeting, patience).await.ok()?;
            let client = MinionClient::over(dialed.link);
            let copy = client.standby(within(patience)).await.ok()?.ok()??;
            let is_intact = copy.filesystem == filesystem && copy.damage.is_none();
            is_intact.then_some((copy.kept, client))
        };
        let (kept, client) = tokio::time::timeout(patience, asking).await.ok()??;
        Some(Testimony { at, kept, client })
    }

    /// Fetches the receipt that came with the copy, without verifying it.
    pub async fn receipt(&self, patience: Duration) -> Option<LogReceipt> {
        let read = self
            .client
            .read_standby(within(patience), StandbyFile::Receipt, 0);
        LogReceipt::decode(&read.await.ok()?.ok()?.0)
    }
}
