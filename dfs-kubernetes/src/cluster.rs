//! The settings and rules that nodes and provisioner share, and their link to the leader.

use crate::error::{Error, refuse};
use dfs_proto::{
    service::AdminClient,
    wire::{Client, Greeting, Keyring, Masters, ServiceKind, dial_as},
};
use dfs_trust::Role;
use nix::mount::MsFlags;
use std::{path::PathBuf, time::Duration};

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, clap::Args)]
#[group(id = "cluster")]
pub(crate) struct Settings {
    /// The driver's name
    #[arg(long, env = "DFS_DRIVER")]
    pub(crate) name: String,
    /// The masters' addresses
    #[arg(long, env = "DFS_MASTER", value_delimiter = ',', required = true)]
    pub(crate) master: Vec<String>,
    /// Folder with tls.crt, tls.key and ca.crt
    #[arg(long, default_value = "/identity")]
    pub(crate) identity: PathBuf,
}

impl Settings {
    pub(crate) fn keyring(&self) -> Result<Keyring, Error> {
        dfs_host::identity::keyring(Some(&self.identity), Role::Client).map_err(Error::Refused)
    }
}

/// Connects to the leader's admin service.
pub(crate) async fn admin(masters: &Masters, keyring: &Keyring) -> Result<AdminClient, Error> {
    let greeting = Greeting {
        service: ServiceKind::Admin,
        filesystem: None,
    };
    let addresses = masters.target().await?.addresses;
    let dials = addresses
        .iter()
        .map(|at| Box::pin(dial_as(keyring, at, &greeting, DIAL_TIMEOUT)));
    Ok(AdminClient::over(
        futures::future::select_ok(Vec::from_iter(dials))
            .await?
            .0
            .link,
    ))
}

/// The flags of a volume's mount options. All volumes of a node share the other options.
pub(crate) fn mount_flags(options: &[String]) -> Result<MsFlags, Error> {
    let flag = |option: &str| match option.trim() {
        "ro" => Ok(MsFlags::MS_RDONLY),
        "noexec" => Ok(MsFlags::MS_NOEXEC),
        "rw" | "nosuid" | "nodev" => Ok(MsFlags::empty()),
        other => refuse(format!(
            "remove the mount option {other:?}: dfs volumes take only ro and noexec"
        )),
    };
    options
        .iter()
        .flat_map(|list| list.split(','))
        .map(flag)
        .collect()
}
