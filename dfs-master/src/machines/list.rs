//! Groups masters, minions, sessions and identities by host name.

use super::{duties, recovered};
use crate::leader::Leader;
use dfs_proto::{
    error::FsError,
    id::SessionId,
    service::{Fleet, IdentityState, MachineStatus, Presence},
    timing::MOUNT_SILENCE,
};
use dfs_trust::Role;
use std::{collections::BTreeMap, time::Duration};

/// Maximum sessions examined.
pub(super) const SESSIONS_MAX: usize = 1000;

/// A master that lacks more entries would delay all changes until it has them.
const LAG_MAX: u64 = 1000;

/// The identities of one `dfs init` or `dfs join` are admitted within this time.
const JOIN_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Machines(BTreeMap<String, MachineStatus>);

impl Machines {
    fn with(&mut self, name: &str, role: Role) -> &mut MachineStatus {
        let machine = self.0.entry(name.to_owned()).or_default();
        machine.name = name.to_owned();
        machine.roles.insert(role);
        machine
    }
}

fn add_daemon(
    machine: &mut MachineStatus,
    address: Option<&String>,
    build: &str,
    presence: Presence,
) {
    machine.addresses.extend(address.cloned());
    machine
        .builds
        .extend((!build.is_empty()).then(|| build.trim_start_matches("dfs ").to_owned()));
    machine.presence = match (machine.presence, presence) {
        (Presence::Idle, only) => only,
        (earlier, new) if earlier == new => new,
        (Presence::Up | Presence::Starting, Presence::Up | Presence::Starting) => {
            Presence::Starting
        }
        _ => Presence::Partial,
    };
}

/// An identity belongs to the present host of its daemon, or of those that joined with it.
fn add_identities(leader: &Leader, all: &mut Machines) {
    let masters = leader.member.progress().masters.into_iter();
    let mut hosts: BTreeMap<_, _> = masters
        .filter_map(|one| Some((one.identity?, one.machine)))
        .collect();
    for machine in all.0.values() {
        let owners = machine
            .minions
            .iter()
            .flat_map(|minion| leader.trust.owners.of_minion(*minion));
        hosts.extend(owners.map(|owner| (owner, machine.name.clone())));
    }
    let mut valid = leader.trust.identities();
    valid.retain(|(_, row)| row.state != IdentityState::Revoked);
    let daemons: Vec<_> = valid
        .iter()
        .filter_map(|(id, row)| Some((row, hosts.get(id)?)))
        .collect();
    for (id, row) in &valid {
        let namesakes = daemons
            .iter()
            .filter(|(other, _)| other.machine == row.machine);
        let gaps = namesakes.map(|(other, host)| {
            (
                other.joined.as_nanos().abs_diff(row.joined.as_nanos()),
                *host,
            )
        });
        let sibling = gaps
            .min()
            .filter(|(gap, _)| *gap < JOIN_TIME.as_nanos())
            .map(|(_, host)| host);
        all.with(hosts.get(id).or(sibling).unwrap_or(&row.machine), row.role)
            .identities
            .push(*id);
    }
}

/// All machines, ordered by name.
pub(crate) fn list(leader: &Leader) -> Result<Vec<MachineStatus>, FsError> {
    let mut all = Machines::default();
    for one in leader.member.status().masters {
        let machine = all.with(&one.machine, Role::Master);
        machine.masters.insert(one.member, one.role);
        let presence = match one.silent_ms {
            Some(_) => Presence::Down,
            None if one.lag > LAG_MAX || !one.keeps_up() => Presence::Starting,
            None => Presence::Up,
        };
        add_daemon(machine, Some(&one.address), &one.build, presence);
    }
    for (minion, member) in leader.minions.roster.lock().iter() {
        let (known, presence) = (
            &member.registration,
            match (member.serves(), member.runs()) {
                (true, _) => Presence::Up,
                (_, true) => Presence::Starting,
                _ => Presence::Down,
            },
        );
        let machine = all.with(&known.host, Role::Minion);
        machine.minions.push(minion);
        machine.drains |= member.drains;
        add_daemon(machine, known.addresses.first(), &known.build, presence);
    }
    for (session, row) in leader.reader.sessions(SessionId(0), SESSIONS_MAX)? {
        let silence = leader.sessions.table.lock().silence(session, leader.now());
        if !row.ended && silence.is_some_and(|silence| silence < MOUNT_SILENCE) {
            let machine = all.with(&row.host, Role::Client);
            machine.mounts += 1;
            if machine.presence == Presence::Idle {
                machine.presence = Presence::Up;
            }
        }
    }
    add_identities(leader, &mut all);
    let now = leader.host.clock.wall();
    for (name, absence) in leader.machines().away {
        let left = Some(absence.until.millis_since(now)).filter(|left| *left > 0);
        all.0
            .entry(name)
            .and_modify(|machine| machine.away_ms = left);
    }
    Ok(all.0.into_values().collect())
}

/// The machine with this name.
pub(crate) fn find(leader: &Leader, name: &str) -> Result<MachineStatus, FsError> {
    let found = list(leader)?.into_iter().find(|one| one.name == name);
    found.ok_or_else(|| {
        FsError::Invalid(format!(
            "no machine is named {name:?}; see `dfs machine list`"
        ))
    })
}

/// The machines, with the findings that the status has no field for.
pub(crate) fn fleet(leader: &Leader) -> Result<Fleet, FsError> {
    let reach = leader.reach.lock().clone();
    Ok(Fleet {
        machines: list(leader)?,
        reach,
        notes: recovered::qualify(leader, duties::notes(leader)),
        backed_up: leader.machines().backup.map(|(at, _)| at),
        spares_before: recovered::recent_epoch(leader).unwrap_or(0),
    })
}
