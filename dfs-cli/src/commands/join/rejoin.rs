//! Deals with a machine that has joined before: a second join changes nothing, and the empty file system of a
//! mistaken `dfs init` is removed.

use crate::shared::{
    failure::{Failure, machine},
    setup::{
        disks::{self, MINION_ENTRIES},
        enrol::{Slot, group_of, is_accepted},
        site::Installation,
    },
    trust::{DIAL_TIMEOUT, Trust, soon},
};
use dfs_host::settings::paths;
use dfs_proto::{
    error::FsError,
    service::JoinClient,
    wire::{Client, Dialed, Greeting, Keyring, ServiceKind, dial_as},
};
use dfs_trust::{Credentials, Role, Token};

/// The identities in these slots that the cluster accepts. A master's must also be in the group.
pub(crate) async fn held(slots: &[Slot], token: &Token) -> Vec<Credentials> {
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
pub(crate) async fn missing_roles(
    master: Dialed,
    token: &Token,
    held: &[Credentials],
) -> Result<Vec<Role>, Failure> {
    let client = JoinClient::over(master.link);
    let held = held.iter().map(|own| own.principal().id).collect();
    let answer = client
        .missing_roles(
            soon(),
            token.secret.clone(),
            crate::shared::setup::own_name(),
            held,
        )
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
pub(crate) async fn drop_revoked(site: &Installation, masters: &[String]) -> Result<(), Failure> {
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

/// The name of the master's marker during the removal. No master starts from such a folder, and a
/// repeated join completes the removal.
const DISCARDED: &str = "discarded";

/// Whether the machine's own file system has no file, and no other machine has ever used it.
pub(crate) async fn is_unused(site: &Installation) -> bool {
    let discarded = disks::filesystem_in(&site.master.data[0].join(DISCARDED));
    let own = discarded.or_else(|| site.mastered());
    if site.minion.runs_unmanaged() || site.memberships().iter().any(|(_, id)| Some(*id) != own) {
        return false;
    }
    match site.mastered() {
        Some(_) => site.master.daemon.runs() && is_empty(site).await.unwrap_or(false),
        None => discarded.is_some(),
    }
}

async fn is_empty(site: &Installation) -> Result<bool, Failure> {
    let trust = Trust::at(site.master_socket()).await?;
    let (status, identities) = (trust.admin.status_again().await?, trust.identities().await?);
    let name = crate::shared::setup::own_name();
    Ok(status.space.inodes_used <= 1
        && status.minions.len() <= 1
        && status.minions.iter().all(|one| one.host == name)
        && status.sessions.iter().all(|one| one.host == name)
        && identities.iter().all(|one| one.machine == name))
}

/// Stops the daemons and deletes their state. Returns false, and deletes nothing, if a file has
/// appeared meanwhile.
pub(crate) async fn discard(site: &Installation) -> Result<bool, Failure> {
    site.mount.daemon.stop().await?;
    if !is_unused(site).await {
        return site.mount.daemon.start().await.map(|()| false);
    }
    let master = &site.master.data[0];
    if site.mastered().is_some() {
        let renamed = std::fs::rename(master.join("dfs-master"), master.join(DISCARDED));
        renamed.map_err(machine(format!("discard {}", master.display())))?;
    }
    site.minion.daemon.stop().await?;
    site.master.daemon.stop().await?;
    let admin = paths::identity(Role::Admin);
    let mut state = Vec::new();
    for disk in site.minion.disks() {
        state.extend(MINION_ENTRIES.map(|name| disk.folder.join(name)));
    }
    for folder in [
        &site.master.identity,
        &site.minion.identity,
        &site.mount.identity,
        &admin,
    ] {
        state.extend(Credentials::FILES.map(|name| folder.join(name)));
    }
    if *master == paths::master_data() {
        state.extend(disks::entries(&paths::authority())?);
    }
    let of_master = [
        "log",
        "tables",
        "reserve",
        "address",
        "http",
        "authority",
        "identity",
        DISCARDED,
    ];
    state.extend(of_master.map(|name| master.join(name)));
    state.iter().try_for_each(|path| disks::remove(path))?;
    Ok(true)
}
