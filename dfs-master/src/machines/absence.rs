//! Begins the announced absence of a machine, and ends it at its return or after its time.

use super::{find, hindrances};
use crate::leader::Leader;
use dfs_meta::{command::MachinesChange, tables::rows::Absence};
use dfs_proto::{
    error::FsError,
    service::{Leave, MachineStatus, Presence},
};
use std::time::Duration;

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
