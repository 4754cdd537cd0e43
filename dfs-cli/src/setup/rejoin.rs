//! Finds the identities that a joining machine already has, so that a second join changes nothing.

use super::enrol::{Slot, group_of, is_accepted};
use super::{disks, site::Installation};
use crate::trust::link::DIAL_TIMEOUT;
use crate::{failure::Failure, trust::link::soon};
use dfs_host::settings::paths;
use dfs_proto::wire::Client;
use dfs_proto::wire::{Greeting, Keyring, ServiceKind, dial_as};
use dfs_proto::{error::FsError, service::JoinClient, wire::Dialed};
use dfs_trust::{Credentials, Role, Token};

/// The identities in these slots that the cluster accepts. A master's must also be in the group.
pub(super) async fn held(slots: &[Slot], token: &Token) -> Vec<Credentials> {
    let mut held = Vec::new();
    // An interrupted join must offer its keys again.
    for own in slots
        .iter()
        .filter(|slot| !slot.is_pending())
        .flat_map(Slot::load)
    {
        let (principal, masters) = (own.principal(), &token.addresses);
        if is_accepted(&own, &masters.join(",")).await
            && (principal.role != Role::Master
                || group_of(&own, masters).await.is_some_and(|group| {
                    group
                        .masters
                        .iter()
                        .any(|one| one.identity == Some(principal.id))
                }))
        {
            held.push(own);
        }
    }
    held
}

/// The roles that the token would add or change.
pub(super) async fn missing_roles(
    master: Dialed,
    token: &Token,
    held: &[Credentials],
) -> Result<Vec<Role>, Failure> {
    let client = JoinClient::over(master.link);
    let held = held.iter().map(|own| own.principal().id).collect();
    let answer = client
        .missing_roles(soon(), token.secret.clone(), super::own_name(), held)
        .await;
    match answer.map_err(|error| Failure::NotJoined(format!("{error}; repeat the command")))? {
        Ok(roles) => Ok(roles),
        Err(FsError::Denied(_)) => {
            eprintln!("dfs: the token is used or has expired, so it adds no role");
            Ok(Vec::new())
        }
        Err(error) => Err(Failure::NotJoined(error.to_string())),
    }
}

/// Stops the revoked master of a returning machine, and removes its revoked admin identity, which `dfs`
/// would prefer to the new ones.
pub(super) async fn drop_revoked(site: &Installation, masters: &[String]) -> Result<(), Failure> {
    let is_revoked = async |slot: &Slot| {
        let (keyring, greeting) = (
            Keyring::of(slot.load()?),
            Greeting {
                service: ServiceKind::Admin,
                filesystem: None,
            },
        );
        for address in masters.iter().flat_map(|text| text.parse()) {
            match dial_as(&keyring, &address, &greeting, DIAL_TIMEOUT).await {
                Err(error) if !error.is_refusal() => {}
                dialed => return Some(dialed.err()?.is_revoked()),
            }
        }
        None
    };
    if is_revoked(&site.master.slot(Role::Master)).await == Some(true) {
        site.master.daemon.stop().await?;
    }
    let admin = Slot::new(Role::Admin, &paths::identity(Role::Admin));
    match is_revoked(&admin).await {
        Some(true) => disks::remove(&admin.folder),
        _ => Ok(()),
    }
}
