//! Completes the settings of a minion and a mount, starts them, and describes the machine. Settings that work
//! stay.

use super::{disks, enrol::is_accepted, links, site::Part};
use crate::shared::{
    failure::{Failure, Obstacle, machine},
    mounts::{self, State, clusters},
    network::{self, MINION_PORT},
    text::printable,
};
use dfs_host::settings::show_bytes;
use dfs_proto::{
    id::{FilesystemId, MinionId},
    service::GroupStatus,
};
use dfs_trust::Credentials;
use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};
use std::{fs, path::PathBuf, time::Duration};
use tokio::time::{interval, timeout};

/// Time for a started minion to register.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for the registration.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The addresses between this machine and its cluster.
pub(crate) struct Route {
    pub(crate) masters: Vec<String>,
    /// The hosts under which peers reach this machine; at least one.
    pub(crate) hosts: Vec<String>,
    /// Whether `hosts` replace an existing `advertise`.
    pub(crate) overrides: bool,
}

/// Sets a daemon's `advertise`.
pub(crate) fn advertise(part: &mut Part, hosts: &[String], port: u16) {
    let addresses = Vec::from_iter(hosts.iter().map(|host| format!("{host}:{port}")));
    match &addresses[..] {
        [only] => part.settings.set("advertise", only.clone()),
        _ => part.settings.set("advertise", addresses),
    }
}

/// Points a daemon at the master, unless its settings already do.
async fn direct(part: &mut Part, identity: &Credentials, route: &Route) {
    let masters = part.settings.get("master").unwrap_or_default();
    // The installed default is the socket of this machine's master, which may be a spare or get removed.
    let is_local = |list: &str| list.split(',').all(|at| at.trim().starts_with("unix:"));
    if is_local(&masters) && !is_local(&route.masters.join(","))
        || !is_accepted(identity, &masters).await
    {
        part.settings.set("master", route.masters.clone());
    }
}

/// Makes the minion serve other machines, and waits until it has its number.
pub(crate) async fn minion(
    part: &mut Part,
    identity: &Credentials,
    route: &Route,
) -> Result<Storage, Failure> {
    if !part.runs_unmanaged() {
        direct(part, identity, route).await;
        expose(part, route).await?;
        for folder in &part.data {
            disks::adopt(folder, part.owner())?;
        }
        part.apply().await?;
    }
    let registered = timeout(REGISTER_TIMEOUT, async {
        let mut poll = interval(POLL_INTERVAL);
        loop {
            poll.tick().await;
            if let Some(disk) = part.disks().next() {
                return disk.minion;
            }
        }
    });
    let spaces = part.data.iter().flat_map(statvfs);
    Ok(Storage {
        minion: links::unless_missing(identity, &route.masters, registered)
            .await?
            .map_err(|_| Obstacle::NotRegistered(part.daemon.log()))?,
        data: part.data.clone(),
        bytes_free: spaces
            .map(|space| space.blocks_available() * space.fragment_size())
            .sum(),
    })
}

/// Gives the minion a port, and an address to advertise.
async fn expose(part: &mut Part, route: &Route) -> Result<(), Failure> {
    let is_new = part.disks().next().is_none();
    let listen = part.settings.get("listen").unwrap_or_default();
    let (port, needs_host) = match network::split(&listen) {
        Some((host, port)) => (port, is_new && network::is_wildcard(host)),
        None => {
            part.daemon.stop().await?;
            let port = network::free_port(MINION_PORT);
            // The port's user may be this machine's real minion, started with other folders.
            if is_new && port != MINION_PORT {
                let file = part.settings.path().display().to_string();
                return Err(Obstacle::PortInUse(MINION_PORT, file).into());
            }
            part.settings.set("listen", network::wildcard(port));
            (port, true)
        }
    };
    if route.overrides || needs_host && part.settings.get("advertise").is_none() {
        advertise(part, &route.hosts, port);
    }
    Ok(())
}

/// Returns a mount of the identity's file system. If there is none, mounts it if `wanted`.
///
/// The settings name the master in either case, because `dfs` finds it there.
pub(crate) async fn mount(
    part: &mut Part,
    identity: &Credentials,
    route: &Route,
    wanted: bool,
) -> Result<Option<PathBuf>, Failure> {
    direct(part, identity, route).await;
    let existing = existing_mount(identity).await;
    if existing.is_some() || !wanted {
        return part.save().map(|()| existing);
    }
    let point = &part.data[0];
    // A dead mount fails the check, and the daemon detaches it.
    if let Ok(false) = point.try_exists() {
        fs::create_dir_all(point).map_err(machine(format!("create {}", point.display())))?;
    }
    let is_bare = mounts::all().is_ok_and(|all| all.iter().all(|mount| mount.point != *point));
    let hides = part
        .settings
        .get("options")
        .is_some_and(|options| options.contains("nonempty"));
    if is_bare && !hides && !disks::entries(point)?.is_empty() {
        return Err(Failure::Declined(format!(
            "{} is not empty: move its files away",
            point.display()
        )));
    }
    part.apply().await?;
    Ok(Some(point.clone()))
}

pub(crate) async fn existing_mount(identity: &Credentials) -> Option<PathBuf> {
    for mount in mounts::all().ok()?.into_iter().filter(clusters::is_trusted) {
        if let Some(masters) = &mount.master
            && mount.subdir().is_none()
            && is_accepted(identity, masters).await
            && matches!(mounts::ask(&mount).await, State::Serves(_))
        {
            return Some(mount.point);
        }
    }
    None
}

/// A running minion of this machine.
pub(crate) struct Storage {
    pub(crate) minion: MinionId,
    pub(crate) data: Vec<PathBuf>,
    pub(crate) bytes_free: u64,
}

/// The part that this machine plays in a file system.
pub(crate) struct Member {
    pub(crate) name: String,
    /// False if a join has added no identity.
    pub(crate) is_changed: bool,
    /// The group, if this command has added a master to it.
    pub(crate) master: Option<GroupStatus>,
    pub(crate) minions: Vec<Storage>,
    pub(crate) mount: Option<PathBuf>,
}

impl Member {
    /// One sentence. `role` precedes the minions and the mount.
    pub(crate) fn as_text(&self, role: Option<String>) -> String {
        let minions = self.minions.iter().map(|one| {
            if self.minions.len() > 1 {
                return format!("minion {}", one.minion);
            }
            let (data, free) = (one.folders().join(", "), show_bytes(one.bytes_free));
            format!("minion {} ({data}, {free} free)", one.minion)
        });
        let mount = self
            .mount
            .iter()
            .map(|point| format!("mounted at {}", point.display()));
        let parts: Vec<_> = role.into_iter().chain(minions).chain(mount).collect();
        printable(format!("{} is {}", self.name, parts.join(", ")).as_bytes())
    }

    pub(crate) fn as_json(&self, filesystem: FilesystemId) -> Value {
        let minions = self.minions.iter().map(|one| {
            json!({ "minion": one.minion.0, "data": one.folders(), "bytes_free": one.bytes_free })
        });
        json!({
            "filesystem": filesystem.to_string(),
            "machine": self.name,
            "minions": minions.collect::<Value>(),
            "mount": self.mount.as_ref().map(|point| point.to_string_lossy()),
        })
    }
}

impl Storage {
    fn folders(&self) -> Vec<String> {
        self.data
            .iter()
            .map(|folder| folder.display().to_string())
            .collect()
    }
}
