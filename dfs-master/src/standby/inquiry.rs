//! Asks minions how far their standby copies reach, and which masters they have followed.
//!
//! A replaced master must ask, because its minions poll another address.

use dfs_proto::{
    id::FilesystemId,
    log::{Kept, LogReceipt, StandbyFile},
    minion::Registration,
    service::MinionClient,
    wire::{Address, Client, DialError, Greeting, Keyring, ServiceKind, dial_as, within},
};
use dfs_trust::{Authority, IdentityId, Principal, Role};
use std::net::SocketAddr;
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

/// Links to a minion. Returns `None` if it is silent, and fails if it runs but cannot be asked.
async fn dial(
    minion: &Registration,
    filesystem: FilesystemId,
    keyring: &Keyring,
    patience: Duration,
) -> Result<Option<(Address, MinionClient)>, DialError> {
    let Some(Ok(at)) = minion.addresses.first().map(|text| text.parse()) else {
        return Ok(None);
    };
    let greeting = Greeting {
        service: ServiceKind::Minion,
        filesystem: Some(filesystem),
    };
    match dial_as(keyring, &at, &greeting, patience).await {
        Err(error) if error.is_other_release() => Err(error),
        dialed => Ok(dialed
            .ok()
            .map(|dialed| (at, MinionClient::over(dialed.link)))),
    }
}

/// The lineage below which a minion ignores masters (M4); `None` if it does not say.
///
/// Fails for a minion of another release, which may have a newer standby copy than any that answers.
pub async fn lineage_of(
    minion: &Registration,
    filesystem: FilesystemId,
    keyring: &Keyring,
    patience: Duration,
) -> Result<Option<u64>, DialError> {
    let Some((_, client)) = dial(minion, filesystem, keyring, patience).await? else {
        return Ok(None);
    };
    Ok(client
        .lineage(within(patience))
        .await
        .ok()
        .and_then(Result::ok))
}

impl Testimony {
    /// Asks one minion. Returns `None` if it has no intact copy or is silent for `patience`.
    pub async fn of(
        minion: &Registration,
        filesystem: FilesystemId,
        keyring: &Keyring,
        patience: Duration,
    ) -> Option<Testimony> {
        let asking = async {
            let (at, client) = dial(minion, filesystem, keyring, patience).await.ok()??;
            let copy = client.standby(within(patience)).await.ok()?.ok()??;
            let is_intact = copy.filesystem == filesystem && copy.damage.is_none();
            is_intact.then_some(Testimony {
                at,
                kept: copy.kept,
                client,
            })
        };
        tokio::time::timeout(patience, asking).await.ok()?
    }

    /// Fetches the receipt that came with the copy, without verifying it.
    pub async fn receipt(&self, patience: Duration) -> Option<LogReceipt> {
        let read = self
            .client
            .read_standby(within(patience), StandbyFile::Receipt, 0);
        LogReceipt::decode(&read.await.ok()?.ok()?.0)
    }
}

/// Sends a silent minion the address from which this master reaches it, with the master's port.
pub(super) async fn summon(
    minion: &Registration,
    filesystem: FilesystemId,
    keyring: &Keyring,
    (port, patience): (u16, Duration),
) -> Option<()> {
    let greeting = Greeting {
        service: ServiceKind::Minion,
        filesystem: Some(filesystem),
    };
    let link = dial_as(
        keyring,
        &minion.addresses.first()?.parse().ok()?,
        &greeting,
        patience,
    )
    .await
    .ok()?
    .link;
    let own = SocketAddr::new(link.local_ip()?.to_canonical(), port).to_string();
    MinionClient::over(link)
        .summon(within(patience), own)
        .await
        .ok()?
        .ok()
}
