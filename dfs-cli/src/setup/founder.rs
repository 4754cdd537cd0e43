//! Secures a master through its socket, and admits the other daemons of its machine.

use super::{
    disks,
    enrol::{Slot, is_accepted, redeem},
    report::Storage,
    site::Part,
    start::{self, Route},
};
use crate::{
    args,
    failure::Failure,
    network::{self, MASTER_PORT},
    obstacle::Obstacle,
    trust::{
        invite::master_address,
        link::{DIAL_TIMEOUT, Trust, soon},
    },
};
use dfs_proto::{
    id::FilesystemId,
    service::{Invite, Rights, Status},
    wire::{Address, Greeting, ServiceKind, dial},
};
use dfs_trust::{Credentials, Role, Secret};
use std::time::Duration;
use tokio::time::{Instant, interval};

/// Daemons read a new identity within 0.5 s, and the master ends plain TCP within another 0.5 s.
const CHANGEOVER: Duration = Duration::from_secs(2);

/// A link to this machine's master, which has an authority.
pub(super) struct Founder {
    pub(super) trust: Trust,
    /// The master's address for other machines.
    pub(super) address: String,
    pub(super) route: Route,
    /// The master's bound TCP addresses, separated by commas.
    bound: String,
    filesystem: FilesystemId,
    machine: String,
}

impl Founder {
    /// Makes the master create its authority and open its port, unless it has done so.
    pub(super) async fn secure(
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
    pub(super) async fn settled_status(&self, closing: bool) -> Result<Status, Failure> {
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

    pub(super) async fn invite(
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
    pub(super) async fn enrol(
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

    pub(super) async fn start_minion(&self, part: &mut Part) -> Result<Storage, Failure> {
        let identity = self.enrol(part.slot(Role::Minion), Some(part)).await?;
        start::minion(part, &identity, &self.route).await
    }
}
