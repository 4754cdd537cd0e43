//! The settings and rules that nodes and provisioner share, and their link to the leader.

use crate::error::{Error, refuse};
use dfs_proto::{
    id::FilesystemId,
    wire::{Client, Greeting, Keyring, Masters, PoolSettings, dial_as},
};
use dfs_trust::{Credentials, Role};
use nix::mount::MsFlags;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, clap::Args)]
#[group(id = "cluster")]
pub(crate) struct Settings {
    /// The driver's name
    #[arg(long, env = "DFS_DRIVER")]
    pub(crate) name: String,
    /// The masters' addresses [default: those in the file `address` of --identity]
    #[arg(long, env = "DFS_MASTER", value_delimiter = ',')]
    master: Vec<String>,
    /// Folder with tls.crt, tls.key and ca.crt
    #[arg(long, default_value = "/identity")]
    pub(crate) identity: PathBuf,
}

impl Settings {
    pub(crate) fn keyring(&self) -> Result<Keyring, Error> {
        dfs_host::identity::keyring(Some(&self.identity), Role::Client).map_err(Error::Refused)
    }

    pub(crate) fn masters(&self) -> Result<Vec<String>, Error> {
        let listed = match self.master.join(",") {
            none if none.is_empty() => fs::read_to_string(self.identity.join("address"))
                .or_else(|_| refuse("no master is known: set DFS_MASTER"))?,
            named => named,
        };
        Ok(listed.trim().split(',').map(str::to_owned).collect())
    }
}

/// The file system of the identity in a folder.
pub(crate) fn filesystem(identity: &Path) -> Option<String> {
    let own = Credentials::load(identity).ok()??;
    Some(FilesystemId(own.filesystem()).to_string())
}

/// Connects to a service of the leader among these masters.
pub(crate) async fn reach<C: Client>(addresses: &[String], keyring: &Keyring) -> Result<C, Error> {
    let addresses = addresses.iter().map(|at| {
        dfs_proto::mount::with_ports(at)
            .parse()
            .or_else(|why| refuse(format!("{why}")))
    });
    let pool = PoolSettings {
        keyring: keyring.clone(),
        ..PoolSettings::default()
    };
    leader(
        &Masters::follow(pool, addresses.collect::<Result<_, _>>()?, None),
        keyring,
    )
    .await
}

/// Connects to a service of the leader.
pub(crate) async fn leader<C: Client>(masters: &Masters, keyring: &Keyring) -> Result<C, Error> {
    let greeting = Greeting {
        service: C::SERVICE,
        filesystem: None,
    };
    let addresses = masters.target().await?.addresses;
    let dials = addresses
        .iter()
        .map(|at| Box::pin(dial_as(keyring, at, &greeting, DIAL_TIMEOUT)));
    let (dialed, _) = futures::future::select_ok(Vec::from_iter(dials)).await?;
    Ok(C::over(dialed.link))
}

/// Connects to Kubernetes. A watch needs a client of its own, because it may be silent for minutes.
pub(crate) async fn kubernetes() -> Result<kube::Client, Error> {
    let mut config = kube::Config::infer()
        .await
        .map_err(kube::Error::InferConfig)?;
    config.read_timeout = Some(ANSWER_TIMEOUT);
    Ok(config.try_into()?)
}

/// The flags of a volume's mount options. All volumes of a node share the other options.
pub(crate) fn mount_flags(options: &[String]) -> Result<MsFlags, Error> {
    let flag = |option: &str| match option.trim() {
        "ro" => Ok(MsFlags::MS_RDONLY),
        "noexec" => Ok(MsFlags::MS_NOEXEC),
        "rw" | "nosuid" | "nodev" | "notify" => Ok(MsFlags::empty()),
        other => refuse(format!(
            "remove the mount option {other:?}: dfs volumes take only ro and notify"
        )),
    };
    options
        .iter()
        .flat_map(|list| list.split(','))
        .map(flag)
        .collect()
}
