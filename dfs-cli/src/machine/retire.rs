//! `dfs machine retire`: drains a machine, and then removes its daemons and identities.

use crate::{
    admin::{Admin, ask},
    args,
    failure::Failure,
    keyring::keyring,
    masters, minion,
    text::{print, printable, shell_word},
    trust::link::{Trust, after_marking},
};
use dfs_proto::{
    minion::Liveness,
    service::{GroupStatus, MachineStatus, Presence},
};
use dfs_trust::{IdentityId, Role};
use std::io::Write;

pub(super) async fn run(args: &args::Retire, out: &mut dyn Write) -> Result<(), Failure> {
    let admin = Admin::of(&args.master).await?;
    let (machine, masters) = (admin.machine(&args.machine).await?, admin.masters.clone());
    let connect = || Admin::reach(masters.clone(), args.master.timeout);
    let (identities, status) = (machine.identities.clone(), admin.status_again().await?);
    let name = printable(machine.name.as_bytes());
    check(
        &machine,
        &admin.group().await?.unwrap_or_default(),
        &identities,
    )
    .map_err(|why| Failure::Declined(format!("{name} {why}")))?;

    let running = status.minions.iter().filter(|one| {
        one.host == machine.name
            && one.liveness == Liveness::Alive
            && machine.presence != Presence::Down
    });
    for one in running.clone() {
        minion::set_draining(&admin, one.minion, true).await?;
    }
    for one in running {
        minion::await_drained(&masters, args.master.timeout, one.minion, out).await?;
    }
    let admin = connect().await?;
    let group = admin.group().await?.unwrap_or_default();
    let admin = masters::relieve(admin, &group, |member| {
        machine.masters.contains_key(&member)
    })
    .await?;
    if identities.is_empty() {
        for minion in &machine.minions {
            ask!(admin, &name, remove_minion(*minion, args.lose_blocks)).await?;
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
    conclude(&machine, group.ok().flatten(), out)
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
