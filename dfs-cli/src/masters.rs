//! `dfs master`: lists the masters, hands over the lead, and removes one.

use crate::{
    admin::{Admin, ask, leader},
    args,
    failure::Failure,
    obstacle::Obstacle,
    status::masters_json,
    text::{print, printable, shell_word},
};
use dfs_proto::{
    service::{GroupStatus, MasterRole, MasterStatus},
    wire::Address,
};
use std::{io::Write, time::Duration};
use tokio::time::{Instant, sleep};

/// Time for one request, including an election on slow disks if the handover fails.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(40);
/// Each failed handover pauses the programs, so few are requested.
const HANDOVER_REQUESTS_MAX: u32 = 3;
/// Links through a relay that are passed over after a handover. The relay may be the master that leaves.
const RELAYS_MAX: u32 = 2;
/// Interval between checks for the new leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `dfs master`.
pub(crate) async fn run(args: &args::Masters, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Masters::List(args) => list(args, out).await,
        args::Masters::Lead(args) => {
            let (admin, group, chosen) = choose(args).await?;
            lead(admin, &chosen).await?;
            print(
                out,
                printable(format!("{} leads", group.name(&chosen)).as_bytes()),
            )
        }
        args::Masters::Remove(args) => remove(args, out).await,
        args::Masters::Keep { discard_newer } => crate::setup::keep::run(*discard_newer, out).await,
    }
}

async fn list(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let (_, group) = Admin::inquire(&args.master, Admin::group).await?;
    match args.json {
        true => print(out, masters_json(&group)),
        false => print(
            out,
            format!("{}{}", leader::table(&group), leader::margin(&group)),
        ),
    }
}

/// Finds a master by its name, address or id.
async fn choose(args: &args::MasterNamed) -> Result<(Admin, GroupStatus, MasterStatus), Failure> {
    let (admin, group) = Admin::inquire(&args.master, Admin::group).await?;
    let is_meant = |one: &&MasterStatus| {
        let names = [
            one.machine.clone(),
            group.name(one),
            one.address.clone(),
            one.member.to_string(),
        ];
        names
            .iter()
            .any(|name| name.eq_ignore_ascii_case(args.name.trim()))
    };
    let found: Vec<_> = group.masters.iter().filter(is_meant).cloned().collect();
    match <[MasterStatus; 1]>::try_from(found) {
        Ok([chosen]) => Ok((admin, group, chosen)),
        Err(_) => Err(Obstacle::UnknownMaster(args.name.clone(), leader::table(&group)).into()),
    }
}

/// Returns a link to `chosen` once it leads. An election may lose the request, so it is repeated.
async fn lead(mut admin: Admin, chosen: &MasterStatus) -> Result<Admin, Failure> {
    let (mut deadline, mut requests) = (Instant::now() + HANDOVER_TIMEOUT, 0);
    let (mut is_due, mut relays, mut relayed) = (true, 0, None);
    while Instant::now() < deadline {
        if std::mem::take(&mut is_due) {
            (deadline, requests) = (Instant::now() + HANDOVER_TIMEOUT, requests + 1);
            match ask!(admin, "the handover", lead(chosen.member)).await {
                // The handover may close the link before the reply.
                Ok(()) | Err(Failure::Unreachable { .. }) => {}
                Err(refused) => return Err(refused),
            }
        }
        if let Ok(next) = Admin::reach(admin.masters.clone(), leader::DIAL_TIMEOUT).await
            && let Ok(group) = next.group().await
            && let Some(leader) = group.leader()
        {
            if leader.member != chosen.member {
                (admin, is_due, relayed) = (next, requests < HANDOVER_REQUESTS_MAX, None);
            } else if matches!(next.address, Address::Relayed(_)) && relays < RELAYS_MAX {
                (relays, relayed) = (relays + 1, Some(next));
            } else {
                return Ok(next);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    relayed.ok_or_else(|| Obstacle::NotHandedOver(printable(chosen.machine.as_bytes())).into())
}

/// Moves the lead away from the masters that are leaving, if another can take it.
pub(crate) async fn relieve(
    admin: Admin,
    group: &GroupStatus,
    leaves: impl Fn(u32) -> bool,
) -> Result<Admin, Failure> {
    let is_fit = |one: &&MasterStatus| {
        one.role == MasterRole::Follower && one.silent_ms.is_none() && !leaves(one.member)
    };
    match group
        .masters
        .iter()
        .filter(is_fit)
        .min_by_key(|one| (!one.keeps_up(), one.lag))
    {
        Some(successor) if group.leader().is_some_and(|one| leaves(one.member)) => {
            lead(admin, successor).await
        }
        _ => Ok(admin),
    }
}

async fn remove(args: &args::MasterNamed, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, group, chosen) = choose(args).await?;
    let admin = relieve(admin, &group, |member| member == chosen.member).await?;
    ask!(admin, "the removal", remove_master(chosen.member)).await?;
    print(
        out,
        printable(format!("{} is removed", group.name(&chosen)).as_bytes()),
    )?;
    if let Ok(group) = admin.group().await {
        print(out, format!("masters: {}", leader::margin(&group)))?;
    }
    chosen.identity.map_or(Ok(()), |_| {
        let machine = shell_word(&chosen.machine);
        print(out, format!("Its machine still has the authority. To cut off that whole machine: sudo dfs revoke {machine}"))
    })
}
