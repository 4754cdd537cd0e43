//! Decides whether a machine can stop, and begins and ends its announced absence. Machines that are away
//! count as stopped.

use super::{
    find,
    reach::keyring,
    trials::{HANGS_AFTER, try_minions, usable},
};
use crate::leader::Leader;
use dfs_host::report::{count, shell_word};
use dfs_meta::{
    command::MachinesChange,
    tables::rows::{Absence, ReplicaHealth},
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, MinionId},
    service::{Hindrances, Leave, MachineStatus, Presence},
    wire::{probe, within},
};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The longest absence. Data has one copy less meanwhile.
const ABSENCE_MAX: Duration = Duration::from_secs(7 * 86_400);

pub(crate) async fn announce(leader: &Leader, name: String, leave: Leave) -> Result<(), FsError> {
    let _changing = leader.announcing.lock().await;
    let (machine, now) = (find(leader, &name)?, leader.host.clock.wall());
    let (known, asked) = (
        leader.machines().away.get(&name).copied(),
        now.after(leave.time()),
    );
    // No announcement shortens another, or ends a hold.
    let until = known.map_or(asked, |known| known.until.max(asked));
    let since = known.map_or(now, |known| known.since.max(now));
    let refuse = |why: &str| Err(FsError::Invalid(why.to_owned()));
    let is_forced = matches!(leave, Leave::IfSafest(_));
    let absence = |since, has_left| {
        Some(Absence {
            since,
            until,
            has_left,
        })
    };
    let absence = match leave {
        Leave::Released(_) if until > asked => absence(now, false),
        Leave::Cancelled | Leave::Released(_) => None,
        _ if machine.masters.is_empty() && machine.minions.is_empty() => {
            return refuse("it has no master and no minion, and can stop at any time");
        }
        _ if leave.time() > ABSENCE_MAX => {
            return refuse("the limit is 7d; for longer, use `dfs machine retire`");
        }
        Leave::IfSafe(_) | Leave::IfSafest(_)
            if machine.presence != Presence::Down
                && hindrances(leader, &name, is_forced).await? != Default::default() =>
        {
            return Err(FsError::Unavailable("the machine is needed".to_owned()));
        }
        Leave::Planned(_) | Leave::IfSafe(_) | Leave::IfSafest(_) => absence(since, false),
        // No daemon starts after this `since` within the hold.
        Leave::Held(_) => absence(asked, false),
        Leave::IfCopied(_) if let Some(why) = hindrances(leader, &name, false).await?.copies => {
            return refuse(&why);
        }
        Leave::Now(_) | Leave::IfCopied(_) => absence(now, true),
    };
    leader
        .change_machines(MachinesChange::Away(name, absence))
        .await
}

/// Whether the machine's daemons have started within this time: one after its departure, or else all.
/// A failover makes each minion register, so only the age of its process proves a start.
fn has_returned(
    leader: &Leader,
    machine: &MachineStatus,
    has_left: bool,
    within: Duration,
) -> bool {
    let peers = &leader.host.group.peers;
    let mut masters = peers.answering(|state| (state.member, state.up_ms));
    masters.push((leader.member.id(), leader.member.state().up_ms));
    masters.retain(|(id, _)| machine.masters.contains_key(id));
    let (roster, now) = (leader.minions.roster.lock(), leader.now());
    let minions = machine.minions.iter().flat_map(|one| roster.get(*one));
    let minions = minions.map(|member| {
        let before = member.age.or(has_left.then_some(Duration::ZERO));
        before.map_or(Duration::MAX, |age| age + now.saturating_sub(member.since))
    });
    let masters = masters.iter().map(|(_, up)| Duration::from_millis(*up));
    let mut ages = masters.chain(minions);
    match has_left {
        true => ages.any(|age| age < within),
        false => ages.all(|age| age < within),
    }
}

/// Records departures and returns.
pub(crate) async fn review(leader: &Leader) -> Result<(), FsError> {
    let _changing = leader.announcing.lock().await;
    let now = leader.host.clock.wall();
    for (name, absence) in leader.machines().away {
        let lasted = Duration::from_millis(now.millis_since(absence.since));
        let changed = match find(leader, &name).ok().filter(|_| absence.until > now) {
            None => None,
            Some(machine) => match (machine.presence, absence.has_left) {
                (Presence::Down | Presence::Partial, false) => Some(Absence {
                    has_left: true,
                    ..absence
                }),
                (Presence::Up, has_left) if has_returned(leader, &machine, has_left, lasted) => {
                    None
                }
                _ => continue,
            },
        };
        leader
            .change_machines(MachinesChange::Away(name, changed))
            .await?;
    }
    Ok(())
}

/// Among this many minions, all links are tried. Among more, only those to a minion with a failed probe.
const MESH_MAX: usize = 4;

/// With `is_forced`, the lasting reasons are waived: it suffices that all other daemons are ready.
pub(crate) async fn hindrances(
    leader: &Leader,
    name: &str,
    is_forced: bool,
) -> Result<Hindrances, FsError> {
    let (machine, away, mut found) = (find(leader, name)?, leader.away(), Hindrances::default());
    if machine.masters.values().any(|role| role.votes()) {
        leader.member.try_disks(Duration::ZERO).await;
        let group = leader.member.status();
        let others = group
            .masters
            .iter()
            .filter(|one| one.role.votes() && one.machine != name);
        let others = others.map(|one| {
            (
                one.machine.clone(),
                one.keeps_up() && !away.contains(&one.machine),
            )
        });
        require(
            &mut found,
            ("the file system needs", "master"),
            (group.voters().1 / 2 + 1, is_forced),
            others.collect(),
        );
    }
    if machine.minions.is_empty() {
        return Ok(found);
    }
    let (mut serving, mut others, mut leaving) = (BTreeSet::new(), Vec::new(), None);
    let silent = try_minions(leader, Some(name), true).await;
    let mut staying = usable(leader, Some(name));
    staying.retain(|minion, _| !silent.contains(minion));
    let unlinked = unlinked(leader, &staying).await;
    for (minion, member) in leader.minions.roster.lock().iter() {
        let host = &member.registration.host;
        let serves = member.serves() && !away.contains(host) && staying.contains_key(&minion);
        if host != name && away.contains(host) && member.runs() {
            leaving = Some(host.clone());
        }
        serving.extend(serves.then_some(minion));
        let takes_writes = serves && member.free() > 0 && !unlinked.contains(&minion);
        others.extend((!member.drains && host != name).then(|| (host.clone(), takes_writes)));
    }
    require(
        &mut found,
        ("writes need", "minion"),
        (leader.minions.copies(None).least as usize, is_forced),
        others,
    );
    count_copies(leader, (&machine, is_forced), &serving, &mut found).await?;
    // A new block could be placed on both machines before they stop.
    if let Some(other) = leaving.filter(|_| found == Hindrances::default()) {
        let why = format!("{other} has permission to stop, and still runs");
        found.service.push(why);
    }
    Ok(found)
}

/// The staying minions that another of them cannot reach.
async fn unlinked(leader: &Leader, staying: &BTreeMap<MinionId, Vec<String>>) -> Vec<MinionId> {
    let mut unlinked = Vec::new();
    // While a cluster is being secured, no one keyring reaches all minions.
    if leader.trust.is_secured() && !leader.trust.is_closed() {
        return unlinked;
    }
    // The last round names only one failing peer, which may be the one that stops.
    let mut suspects = staying.clone();
    suspects.retain(|minion, _| {
        staying.len() <= MESH_MAX || leader.reach.lock().from_peer.contains_key(minion)
    });
    let (keyring, suspects) = (&keyring(leader), &suspects);
    let trials = Vec::from_iter(staying.iter().map(|(&minion, addresses)| async move {
        let link = probe(keyring, Some(leader.host.filesystem), minion, addresses).await;
        let link = link.ok()?;
        let ask = |to, at| link.probe(within(2 * HANGS_AFTER), to, at);
        let dials = Vec::from_iter(suspects.iter().map(|(to, at)| ask(*to, at.clone())));
        let replies = join_all(dials).await;
        Some((minion, replies))
    }));
    for (minion, replies) in join_all(trials).await.into_iter().flatten() {
        for (to, reply) in suspects.keys().zip(replies) {
            unlinked.extend((*to != minion && matches!(reply, Ok(Err(_)))).then_some(*to));
        }
    }
    unlinked
}

/// Adds a reason unless enough of the other daemons, given with their machines, are ready.
fn require(
    found: &mut Hindrances,
    (subject, daemon): (&str, &str),
    (needed, is_forced): (usize, bool),
    others: Vec<(String, bool)>,
) {
    let missing: Vec<&str> = others
        .iter()
        .filter(|(_, is_ready)| !is_ready)
        .map(|(name, _)| name.as_str())
        .collect();
    let left = others.len() - missing.len();
    if left < needed && !(is_forced && missing.is_empty()) {
        let names = match missing.is_empty() {
            true => String::new(),
            false => format!(" (down, away or not ready: {})", missing.join(", ")),
        };
        found.service.push(format!(
            "{subject} {}, and {left} would be left{names}",
            count(needed as u64, daemon)
        ));
        found.is_lasting |= others.len() < needed && !is_forced;
    }
}

/// A block may lose one of its wanted copies, or all but those that a write needs, but never its last.
async fn count_copies(
    leader: &Leader,
    (machine, is_forced): (&MachineStatus, bool),
    serving: &BTreeSet<MinionId>,
    found: &mut Hindrances,
) -> Result<(), FsError> {
    let usual = leader.minions.copies(None);
    let staying = leader.minions.roster.lock().staying();
    let drains = machine
        .minions
        .iter()
        .all(|minion| leader.minions.roster.lock().drains(*minion));
    let (mut after, mut short, mut single) = (BlockId(0), 0, 0);
    loop {
        let page = leader.repair.forms_after(after).await?;
        let Some(last) = page.last() else { break };
        after = last.block;
        for form in &page {
            let is_held = form.files().any(|(_, minion, health)| {
                health != ReplicaHealth::Lost && machine.minions.contains(&minion)
            });
            let is_good = |file, minion| {
                serving.contains(&minion) && !leader.repair.replicas.is_damaged(file, minion)
            };
            let wanted = form.row.wants.copies(usual.wanted as usize, staying);
            let needed = wanted.saturating_sub(1).min(usual.least as usize).max(1);
            if !(is_forced && wanted == 1)
                && form.copies(is_good) < needed
                && is_held
                && leader.repair.is_used(form.block).await?
            {
                short += 1;
                single += u64::from(wanted == 1 && !drains);
            }
        }
        tokio::task::yield_now().await;
    }
    found.is_lasting |= single > 0;
    found.copies = match (short, single) {
        (0, _) => None,
        (_, 0) => Some(format!(
            "{} would have too few copies",
            count(short, "block")
        )),
        _ => Some(format!(
            "it has the only copy of {}, which `dfs minion drain {} --wait` moves away",
            count(single, "block"),
            shell_word(&machine.name)
        )),
    };
    Ok(())
}
