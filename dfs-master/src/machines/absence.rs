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
    let (machine, since) = (find(leader, &name)?, leader.host.clock.wall());
    let planned = leader
        .machines()
        .away
        .get(&name)
        .map_or(since, |known| known.until);
    let refuse = |why: &str| Err(FsError::Invalid(why.to_owned()));
    let absence = match leave {
        Leave::Cancelled => None,
        _ if machine.masters.is_empty() && machine.minions.is_empty() => {
            return refuse("it has no master and no minion, and can stop at any time");
        }
        Leave::Planned(time) | Leave::IfSafe(time) | Leave::IfCopied(time) | Leave::Now(time)
            if time > ABSENCE_MAX =>
        {
            return refuse("the limit is 7d; for longer, use `dfs machine retire`");
        }
        Leave::IfSafe(_)
            if machine.presence != Presence::Down
                && hindrances(leader, &name).await? != Default::default() =>
        {
            return Err(FsError::Unavailable("the machine is needed".to_owned()));
        }
        Leave::Planned(time) | Leave::IfSafe(time) => Some(Absence {
            since,
            until: since.after(time),
            has_left: false,
        }),
        Leave::IfCopied(_) if let Some(why) = hindrances(leader, &name).await?.copies => {
            return refuse(&why);
        }
        Leave::Now(time) | Leave::IfCopied(time) => Some(Absence {
            since,
            until: since.after(time).max(planned),
            has_left: true,
        }),
    };
    leader
        .change_machines(MachinesChange::Away(name, absence))
        .await
}

/// Whether a daemon of the machine has started within this time.
fn has_started(leader: &Leader, machine: &MachineStatus, within_ms: u64) -> bool {
    let mut masters = leader
        .host
        .group
        .peers
        .answering(|state| (state.member, state.up_ms));
    masters.push((leader.member.id(), leader.member.state().up_ms));
    let (roster, now) = (leader.minions.roster.lock(), leader.now());
    let mut minions = machine
        .minions
        .iter()
        .flat_map(|minion| roster.get(*minion));
    masters
        .iter()
        .any(|(id, up_ms)| machine.masters.contains_key(id) && *up_ms < within_ms)
        || minions.any(|member| now < member.since + Duration::from_millis(within_ms))
}

/// Records departures and returns.
pub(crate) async fn review(leader: &Leader) -> Result<(), FsError> {
    let _changing = leader.announcing.lock().await;
    let now = leader.host.clock.wall();
    for (name, absence) in leader.machines().away {
        let changed = match find(leader, &name).ok().filter(|_| absence.until > now) {
            None => None,
            Some(machine) => match (machine.presence, absence.has_left) {
                (Presence::Down | Presence::Partial, false) => Some(Absence {
                    has_left: true,
                    ..absence
                }),
                (Presence::Up, true)
                    if has_started(leader, &machine, now.millis_since(absence.since)) =>
                {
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
