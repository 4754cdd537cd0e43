//! Finds the reasons against stopping a machine now. Machines that are away count as stopped.

use super::find;
use crate::leader::Leader;
use dfs_host::report::count;
use dfs_meta::tables::rows::ReplicaHealth;
use dfs_proto::{
    error::FsError,
    id::{BlockId, MinionId},
    service::{Hindrances, MachineStatus},
};
use std::collections::BTreeSet;

/// Blocks examined between two yields.
const PAGE: usize = 1024;

/// A master that lacks more entries would delay all changes until it has them.
const LAG_MAX: u64 = 1000;

pub(crate) async fn hindrances(leader: &Leader, name: &str) -> Result<Hindrances, FsError> {
    let (machine, away, mut found) = (find(leader, name)?, leader.away(), Hindrances::default());
    if machine.masters.values().any(|role| role.votes()) {
        let group = leader.member.status();
        let others = group
            .masters
            .iter()
            .filter(|one| one.role.votes() && one.machine != name);
        let others = others.map(|one| {
            (
                one.machine.clone(),
                one.silent_ms.is_none() && one.lag <= LAG_MAX && !away.contains(&one.machine),
            )
        });
        require(
            &mut found,
            ("the file system needs", "master"),
            group.voters().1 / 2 + 1,
            others.collect(),
        );
    }
    if machine.minions.is_empty() {
        return Ok(found);
    }
    let (mut serving, mut others) = (BTreeSet::new(), Vec::new());
    let unreachable = leader.reach.lock().from_here.clone();
    for (minion, member) in leader.minions.roster.lock().iter() {
        let host = &member.registration.host;
        let serves = member.serves() && !away.contains(host) && !unreachable.contains_key(&minion);
        serving.extend((serves && host != name).then_some(minion));
        others.extend(
            (!member.drains && host != name).then(|| (host.clone(), serves && member.free() > 0)),
        );
    }
    require(
        &mut found,
        ("writes need", "minion"),
        leader.minions.copies(None).least as usize,
        others,
    );
    count_copies(leader, &machine, &serving, &mut found).await?;
    Ok(found)
}

/// Adds a reason unless enough of the other daemons, given with their machines, are ready.
fn require(
    found: &mut Hindrances,
    (subject, daemon): (&str, &str),
    needed: usize,
    others: Vec<(String, bool)>,
) {
    let missing: Vec<&str> = others
        .iter()
        .filter(|(_, is_ready)| !is_ready)
        .map(|(name, _)| name.as_str())
        .collect();
    let left = others.len() - missing.len();
    if left < needed {
        let names = match missing.is_empty() {
            true => String::new(),
            false => format!(" (down, away or not ready: {})", missing.join(", ")),
        };
        found.service.push(format!(
            "{subject} {}, and {left} would be left{names}",
            count(needed as u64, daemon)
        ));
        found.is_lasting |= others.len() < needed;
    }
}

/// A block may lose one of its wanted copies, or all but those that a write needs, but never its last.
async fn count_copies(
    leader: &Leader,
    machine: &MachineStatus,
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
        let page = leader.reader.blocks(after, PAGE)?;
        let Some((last, _)) = page.last() else { break };
        after = *last;
        for (block, row) in &page {
            let held = row
                .replicas
                .iter()
                .filter(|(_, health)| *health != ReplicaHealth::Lost);
            let mut holders = held.map(|(minion, _)| minion);
            let is_good = |minion: &&MinionId| {
                serving.contains(minion) && !leader.repair.replicas.is_damaged(*block, **minion)
            };
            let wanted = row.wants.copies(usual.wanted as usize, staying);
            let needed = wanted.saturating_sub(1).min(usual.least as usize).max(1);
            if holders.clone().filter(is_good).count() < needed
                && holders.any(|minion| machine.minions.contains(minion))
                && leader.reader.is_used(*block)?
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
            machine.name
        )),
    };
    Ok(())
}
