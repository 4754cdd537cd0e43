//! Chooses the machines that `dfs init` invites, and words the next steps.

use super::founder::Founder;
use crate::{
    args::Guest,
    failure::Failure,
    network,
    text::printable,
    trust::invite::{join_line, roles},
};
use dfs_proto::service::{GroupStatus, Status};
use dfs_trust::{Role, Secret};
use nix::unistd::geteuid;
use std::collections::BTreeSet;

/// Machines that the default number of copies needs.
const MACHINES_WANTED: usize = 3;

/// A token for one machine.
pub(super) struct Invitation {
    /// The known machine that it is for.
    pub(super) machine: Option<String>,
    pub(super) token: Secret<String>,
    guest: Guest,
}

impl Invitation {
    pub(super) fn is_for_master(&self) -> bool {
        roles(self.guest).contains(&Role::Master)
    }

    pub(super) fn stores(&self) -> bool {
        roles(self.guest).contains(&Role::Minion)
    }
}

/// Whether the masters' settings are those of two servers and a witness.
fn is_pair(group: &GroupStatus) -> bool {
    let is = |key: &str, value: &str| group.settings.get(key).is_some_and(|set| set == value);
    is("copies", "2") && is("copies-min", "1")
}

/// Invites the machines that still use plain TCP, or else those that the copies and the masters need.
pub(super) async fn invitations(
    founder: &Founder,
    status: &Status,
    masters: Option<u8>,
) -> Result<Vec<Invitation>, Failure> {
    let storing: BTreeSet<_> = status.minions.iter().map(|one| &one.host).collect();
    let mut invitations = Vec::new();
    for machine in &status.security.awaited {
        let guest = match status.sessions.iter().any(|one| one.host == *machine) {
            _ if !storing.contains(machine) => Guest::Client,
            true => Guest::Machine,
            false => Guest::Minion,
        };
        invitations.push(invitation(founder, guest, Some(machine.clone())).await?);
    }
    if status.security.notice().is_some() {
        return Ok(invitations);
    }
    let group = founder.trust.admin.group().await?;
    let is_pair = is_pair(&group);
    let machines = (MACHINES_WANTED - usize::from(is_pair)).saturating_sub(storing.len());
    let missing = |wanted: usize| wanted.saturating_sub(group.masters.len());
    let masters = match masters {
        Some(wanted) => missing(wanted.into()),
        // By default, only the machines that are invited anyway get masters, if they make a group.
        None => Some(missing(MACHINES_WANTED))
            .filter(|masters| *masters <= machines + usize::from(is_pair))
            .unwrap_or(0),
    };
    for number in 0..machines.max(masters) {
        let guest = match number < masters {
            true if number < machines || !is_pair && storing.len() < MACHINES_WANTED => Guest::All,
            true => Guest::Master,
            false => Guest::Machine,
        };
        invitations.push(invitation(founder, guest, None).await?);
    }
    Ok(invitations)
}

async fn invitation(
    founder: &Founder,
    guest: Guest,
    machine: Option<String>,
) -> Result<Invitation, Failure> {
    Ok(Invitation {
        token: founder.invite(roles(guest), machine.clone()).await?,
        machine,
        guest,
    })
}

pub(super) async fn next_steps(
    founder: &Founder,
    status: &Status,
    invitations: &[Invitation],
) -> Result<String, Failure> {
    let is_pair = is_pair(&founder.trust.admin.group().await?);
    let sudo = if geteuid().is_root() { "sudo " } else { "" };
    let is_open = status.security.notice().is_some();
    let mut lines = vec![match invitations {
        [] if !is_open => "Only admitted machines have access, and all network traffic is encrypted.",
        [Invitation { machine: Some(_), .. }, ..] => "Still OPEN until these machines have joined. On each, within 1 h:",
        _ if is_open => "Still OPEN: a daemon or mount without an identity is connected.",
        _ if is_pair => "All data gets two copies. While a server is down, new data has only one.\nPaste each line on its machine, within 1 h:",
        _ => "Three copies need three machines. Paste one line on each further machine, within 1 h:",
    }
    .to_owned()];
    for one in invitations {
        lines.extend(match &one.machine {
            Some(name) => Some(format!("on {}:", printable(name.as_bytes()))),
            None if !is_pair => None,
            None if one.stores() => Some("on the second server:".to_owned()),
            None => Some("on the witness, which stores no blocks:".to_owned()),
        });
        lines.push(format!("  {}", join_line(&one.token)));
    }
    let masters = invitations.iter().filter(|one| one.is_for_master()).count();
    if masters > 0 {
        let which = if masters < invitations.len() {
            format!("The first {masters} machines")
        } else {
            "These machines".to_owned()
        };
        lines.push(format!(
            "{which} also become masters, and each master holds the authority. For lines without that: {sudo}dfs init --masters 1"
        ));
    }
    if is_open {
        lines.push(format!(
            "To cut off all that have not joined: {sudo}dfs init --close"
        ));
    }
    if network::is_loopback(&founder.route.hosts[0]) {
        let mut ports = status
            .security
            .listen
            .iter()
            .flat_map(|at| network::split(at));
        let first = match ports.all(|(host, _)| network::is_loopback(host)) {
            true => "set `listen` in master.toml, restart the master, and",
            false => "the port is open on other addresses too, so",
        };
        lines.push(format!(
            "Other machines cannot reach {}: {first} run `{sudo}dfs init --advertise HOST`.",
            founder.address
        ));
    }
    lines.push(format!(
        "More: {sudo}dfs invite. Save the authority: {sudo}dfs authority export FILE"
    ));
    Ok(lines.join("\n"))
}
