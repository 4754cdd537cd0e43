//! Secures a master through its socket, admits the other daemons of its machine, and invites further
//! machines.

use crate::{
    args::{self, Guest},
    shared::{
        failure::{Failure, Obstacle},
        network::{self, MASTER_PORT},
        setup::{
            disks,
            enrol::{Slot, is_accepted, redeem},
            site::Part,
            start::{self, Route, Storage},
        },
        text::printable,
        trust::{DIAL_TIMEOUT, Trust, join_line, master_address, roles, soon},
    },
};
use dfs_proto::{
    id::FilesystemId,
    service::{GroupStatus, Invite, Rights, Status},
    wire::{Address, Greeting, ServiceKind, dial},
};
use dfs_trust::{Credentials, Role, Secret};
use nix::unistd::geteuid;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, interval};

/// Daemons read a new identity within 0.5 s, and the master ends plain TCP within another 0.5 s.
const CHANGEOVER: Duration = Duration::from_secs(2);

/// A link to this machine's master, which has an authority.
pub(crate) struct Founder {
    pub(crate) trust: Trust,
    /// The master's address for other machines.
    pub(crate) address: String,
    pub(crate) route: Route,
    /// The master's bound TCP addresses, separated by commas.
    bound: String,
    filesystem: FilesystemId,
    machine: String,
}

impl Founder {
    /// Makes the master create its authority and open its port, unless it has done so.
    pub(crate) async fn secure(
        socket: Address,
        machine: &str,
        args: &args::Machine,
    ) -> Result<Founder, Failure> {
        let masters = vec![socket.to_string()];
        let trust = Trust::at(socket.clone()).await?;
        trust.require_socket().await?;
        if args.advertise.is_empty() && network::own_host().is_none() {
            return Err(Obstacle::NoAddress.into());
        }
        let listen = vec![network::wildcard(network::free_port(MASTER_PORT))];
        trust
            .call(
                "init",
                trust.client.init(soon(), machine.to_owned(), listen),
            )
            .await?;
        // A new authority revokes the identity of this link.
        let trust = Trust::at(socket).await?;
        let status = trust.admin.status_again().await?;
        let address = master_address(
            &status,
            &masters[0],
            args.advertise.first().map(String::as_str),
        )?;
        let (host, _) = network::split(&address).expect("the address has a port");
        Ok(Founder {
            trust,
            route: Route {
                masters,
                hosts: [host.to_owned()]
                    .into_iter()
                    .chain(args.advertise.iter().skip(1).cloned())
                    .collect(),
                overrides: !args.advertise.is_empty(),
            },
            address,
            bound: status.security.listen.join(","),
            filesystem: status.filesystem,
            machine: machine.to_owned(),
        })
    }

    /// The status, after running daemons have had time to take up the identities of recent joins.
    pub(crate) async fn settled_status(&self, closing: bool) -> Result<Status, Failure> {
        let (end, mut poll) = (Instant::now() + CHANGEOVER, interval(CHANGEOVER / 20));
        loop {
            let is_late = poll.tick().await >= end;
            let status = self.trust.admin.status_again().await?;
            let stays_open = !closing && !status.security.awaited.is_empty();
            if is_late || stays_open || status.security.notice().is_none() {
                return Ok(status);
            }
        }
    }

    pub(crate) async fn invite(
        &self,
        roles: Vec<Role>,
        machine: Option<String>,
    ) -> Result<Secret<String>, Failure> {
        let invite = Invite {
            roles,
            rights: Rights::default(),
            addresses: vec![self.address.clone()],
            machine,
        };
        self.trust
            .call("invite", self.trust.client.invite(soon(), invite))
            .await
    }

    /// Returns the slot's identity, after creating it if it is missing or no longer valid. The
    /// daemon of a replaced identity is stopped.
    pub(crate) async fn enrol(
        &self,
        slot: Slot,
        user: Option<&Part>,
    ) -> Result<Credentials, Failure> {
        if let Some(old) = slot.load() {
            let filesystem = FilesystemId(old.filesystem());
            if filesystem != self.filesystem {
                return Err(Obstacle::Member(filesystem).into());
            }
            if is_accepted(&old, &self.bound).await {
                // An interrupted command may have left these steps undone.
                disks::hand_over(&slot.folder, slot.owner)?;
                return slot.finish().map(|()| old);
            }
            if let Some(part) = user {
                part.daemon.stop().await?;
            }
        }
        let token = self.invite(vec![slot.role], None).await?.expose().parse()?;
        let greeting = Greeting {
            service: ServiceKind::Join,
            filesystem: None,
        };
        let master = dial(&self.trust.admin.address, &greeting, DIAL_TIMEOUT).await;
        let master = master.map_err(|error| Failure::NotJoined(error.to_string()))?;
        let minion = user.filter(|_| slot.role == Role::Minion);
        let disks = minion
            .into_iter()
            .flat_map(Part::disks)
            .map(|disk| disk.id)
            .collect();
        let slots = std::slice::from_ref(&slot);
        let granted = redeem(master, &token, &self.machine, slots, disks).await?;
        let identity = granted.of(slot.role).expect("the token has this role");
        slot.store(identity)?;
        slot.finish()?;
        Ok(identity.clone())
    }

    pub(crate) async fn start_minion(&self, part: &mut Part) -> Result<Storage, Failure> {
        let identity = self.enrol(part.slot(Role::Minion), Some(part)).await?;
        start::minion(part, &identity, &self.route).await
    }
}

/// Machines that the default number of copies needs.
const MACHINES_WANTED: usize = 3;

/// A token for one machine.
pub(crate) struct Invitation {
    /// The known machine that it is for.
    pub(crate) machine: Option<String>,
    pub(crate) token: Secret<String>,
    guest: Guest,
}

impl Invitation {
    pub(crate) fn is_for_master(&self) -> bool {
        roles(self.guest).contains(&Role::Master)
    }

    pub(crate) fn stores(&self) -> bool {
        roles(self.guest).contains(&Role::Minion)
    }
}

/// Whether the masters' settings are those of two servers and a witness.
fn is_pair(group: &GroupStatus) -> bool {
    let is = |key: &str, value: &str| group.settings.get(key).is_some_and(|set| set == value);
    is("copies", "2") && is("copies-min", "1")
}

/// Invites the machines that still use plain TCP, or else those that the copies and the masters need.
pub(crate) async fn invitations(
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

pub(crate) async fn next_steps(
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
