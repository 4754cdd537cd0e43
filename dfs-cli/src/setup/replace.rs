//! Removes the empty file system of a mistaken `dfs init`, so that the machine can join another.

use super::{
    disks::{self, MINION_ENTRIES},
    site::Installation,
};
use crate::{
    failure::{Failure, machine},
    trust::link::Trust,
};
use dfs_host::paths;
use dfs_trust::{Credentials, Role};

/// The name of the master's marker during the removal. No master starts from such a folder, and a
/// repeated join completes the removal.
const DISCARDED: &str = "discarded";

/// Whether the machine's own file system has no file, and no other machine has ever used it.
pub(super) async fn is_unused(site: &Installation) -> bool {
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
    let name = super::own_name();
    Ok(status.space.inodes_used <= 1
        && status.minions.len() <= 1
        && status.minions.iter().all(|one| one.host == name)
        && status.sessions.iter().all(|one| one.host == name)
        && identities.iter().all(|one| one.machine == name))
}

/// Stops the daemons and deletes their state. Returns false, and deletes nothing, if a file has
/// appeared meanwhile.
pub(super) async fn discard(site: &Installation) -> Result<bool, Failure> {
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
