//! `dfs machine retire`: drains a machine, and then removes its daemons and identities.

use crate::{
    args,
    shared::{
        admin::{Admin, SCAN_TIMEOUT, ask},
        failure::Failure,
        keyring::keyring,
        network, relief,
        text::{print, printable, shell_word},
        trust::{Trust, after_marking},
    },
};
use dfs_host::report::last_copies_lines;
use dfs_proto::{
    minion::Liveness,
    service::{Fleet, GroupStatus, MachineStatus, Presence, Status},
};
use dfs_trust::{IdentityId, Role};
use std::{collections::BTreeSet, io::Write};

pub(crate) async fn run(args: &args::Retire, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    let (machine, masters) = (admin.machine(&args.machine).await?, admin.masters.clone());
    let connect = || Admin::reach(masters.clone(), args.master.timeout);
    let (identities, status) = (machine.identities.clone(), admin.status_again().await?);
    let name = printable(machine.name.as_bytes());
    check(&machine, &admin.group().await?, &identities)
        .and(check_others(&machine, &status, &admin.fleet().await?))
        .map_err(|why| Failure::Declined(format!("{name} {why}")))?;
    // A drain cannot move these, so nothing changes before the answer.
    if args.lose_blocks {
        admin.announce_loss(&machine.minions, false).await?;
    } else if let Some(last) = admin.last_copies(&machine.minions, false).await? {
        return Err(Failure::Declined(format!(
            "{name} stays: its silent minion or failed disk has {}\nStart that minion, or return its disk. \
             To give that data up instead, use --lose-blocks",
            last_copies_lines(&last)
        )));
    }

    let running = status.minions.iter().filter(|one| {
        one.host == machine.name
            && one.liveness == Liveness::Alive
            && machine.presence != Presence::Down
    });
    for one in running.clone() {
        relief::set_draining(&admin, one.minion, true).await?;
    }
    for one in running {
        relief::await_drained(&masters, args.master.timeout, one.minion, out).await?;
    }
    let admin = connect().await?;
    let group = admin.group().await?;
    let admin = relief::relieve(admin, &group, |member| {
        machine.masters.contains_key(&member)
    })
    .await?;
    if identities.is_empty() {
        for minion in &machine.minions {
            ask!(
                admin,
                &name,
                remove_minion(*minion, args.lose_blocks),
                SCAN_TIMEOUT
            )
            .await?;
        }
    } else {
        let trust = Trust::beside(admin).await?;
        trust
            .call(
                &name,
                trust
                    .client
                    .retire(after_marking(), identities, args.lose_blocks),
            )
            .await?;
    }
    let group = connect().await?.group().await;
    conclude(&machine, group.ok(), out)
}

/// Refuses before the drain what the leader would refuse after it.
fn check(
    machine: &MachineStatus,
    group: &GroupStatus,
    identities: &[IdentityId],
) -> Result<(), String> {
    let others: Vec<_> = group
        .masters
        .iter()
        .filter(|one| one.role.votes() && one.machine != machine.name)
        .collect();
    let answering: Vec<_> = others
        .iter()
        .filter(|one| one.silent_ms.is_none())
        .collect();
    let is_own = keyring()
        .principal()
        .is_some_and(|own| identities.contains(&own.id));
    match answering.first() {
        _ if identities.is_empty() && machine.minions.is_empty() => {
            Err("has no minion and no identity of its own; just stop it".to_owned())
        }
        None => Err(
            "has the only working master; first add two with `sudo dfs invite master`".to_owned(),
        ),
        Some(_) if answering.len() <= others.len() / 2 => Err(
            "is needed while another master is silent; start or retire that one first".to_owned(),
        ),
        Some(other) if is_own => Err(format!(
            "cannot retire itself; run the command on {}",
            shell_word(&other.machine)
        )),
        Some(_) => Ok(()),
    }
}

/// Refuses a name that covers two machines, and the removal of a voter while another may stop.
fn check_others(machine: &MachineStatus, status: &Status, fleet: &Fleet) -> Result<(), String> {
    let own = status.minions.iter().filter(|one| one.host == machine.name);
    let hosts = own.filter_map(|one| Some(network::split(one.addresses.first()?)?.0));
    let hosts = BTreeSet::from_iter(hosts.filter(|host| !host.starts_with("unix")));
    if hosts.len() > 1 {
        return Err(format!(
            "names several machines, at {}; rename one, or remove a minion by its number in `dfs minion list`",
            printable(Vec::from_iter(hosts).join(" and ").as_bytes())
        ));
    }
    let votes = |one: &MachineStatus| one.masters.values().any(|role| role.votes());
    let mut others = fleet.machines.iter().filter(|one| one.name != machine.name);
    match others.find(|one| votes(one) && votes(machine) && one.away_ms.is_some()) {
        Some(away) => Err(format!(
            "is needed while {} is away",
            printable(away.name.as_bytes())
        )),
        None => Ok(()),
    }
}

fn conclude(
    machine: &MachineStatus,
    group: Option<GroupStatus>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let name = printable(machine.name.as_bytes());
    print(
        out,
        format!("{name} is retired; switch it off, or remove dfs from it"),
    )?;
    if machine.roles.contains(&Role::Master) {
        print(
            out,
            "Its disk has the authority: erase it, or run `sudo dfs authority renew`.",
        )?;
    }
    match group.map(|group| group.voters().1) {
        Some(2) => print(
            out,
            "Two masters survive no loss. For a third, run `sudo dfs invite all` here, and paste its line there.",
        ),
        _ => Ok(()),
    }
}
