//! Describes a machine for `dfs machine list` and the page.

use super::text::span;
use dfs_proto::service::{MachineStatus, MasterRole, MountState, MountStatus};
use dfs_trust::Role;
use std::collections::BTreeSet;

/// The build, which is unknown until the mount has reported.
pub fn mount_build(one: &MountStatus) -> &str {
    let build = Some(&*one.health.build).filter(|build| !build.is_empty());
    build.unwrap_or("unknown")
}

/// The builds of a machine's serving mounts.
pub fn mount_builds<'a>(machine: &MachineStatus, mounts: &'a [MountStatus]) -> BTreeSet<&'a str> {
    let own = mounts
        .iter()
        .filter(|one| one.machine == machine.name && one.state == MountState::Serves);
    own.map(mount_build).collect()
}

/// The name, state, roles, network hosts and builds: those of the daemons, then the other ones of the mounts.
pub fn machine_cells(one: &MachineStatus, mounts: &[MountStatus]) -> [String; 5] {
    let role = |role: &Role| match role {
        Role::Master if one.masters.values().any(|role| *role == MasterRole::Leader) => {
            "leader".to_owned()
        }
        Role::Master if one.masters.is_empty() => "former master".to_owned(),
        Role::Minion => one
            .minions
            .iter()
            .fold("minion".to_owned(), |all, minion| format!("{all} {minion}")),
        Role::Client if one.mounts > 0 => "mount".to_owned(),
        other => other.to_string(),
    };
    let hosts = one
        .addresses
        .iter()
        .filter_map(|at| Some(at.rsplit_once(':')?.0));
    let hosts: BTreeSet<&str> = hosts
        .filter(|host| !["unix", "[::]", "0.0.0.0"].contains(host))
        .collect();
    let others = mount_builds(one, mounts)
        .into_iter()
        .filter(|build| !one.builds.contains(*build))
        .map(|build| format!("mount {build}"));
    [
        one.name.clone(),
        one.away_ms.map_or(one.state().to_owned(), |left| {
            format!("away, {} left", span(left))
        }),
        Vec::from_iter(one.roles.iter().map(role)).join(", "),
        Vec::from_iter(hosts).join(", "),
        Vec::from_iter(one.builds.iter().cloned().chain(others)).join(", "),
    ]
}
