//! Relieves a daemon of its work: drains a minion, or moves the lead away from a master.

use super::{
    admin::{
        Admin, ask, leader,
        retry::{OUTAGE_MAX, through_outage},
    },
    failure::{Failure, Obstacle, machine},
    place,
    text::{count, printable},
};
use dfs_host::{
    progress::{Progress, Unit},
    report::{is_drained, kind, minion_drain_note},
};
use dfs_proto::{
    id::MinionId,
    service::{Alarm, GroupStatus, MasterRole, MasterStatus},
    wire::Address,
};
use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Interval between polls of a drain's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Shows the progress of a drain until its end.
pub(crate) async fn await_drained(
    masters: &place::Masters,
    timeout: Duration,
    minion: MinionId,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let connect = || Admin::reach(masters.clone(), timeout);
    let mut say = |what: &str| {
        let said = writeln!(out, "minion {minion}: {what}").and_then(|()| out.flush());
        said.map_err(machine("print"))
    };
    let (mut printed, mut progress, mut obstacles) = (None, None, Obstacles::default());
    loop {
        // Reconnect for each poll, because the master may have been replaced.
        let ask = async || {
            let all = connect().await?.condition(false).await?;
            Ok((all.status, all.fleet.notes))
        };
        let (status, notes) = through_outage(OUTAGE_MAX, ask).await?;
        let found = status.minions.iter().find(|one| one.minion == minion);
        let Some(one) = found.filter(|one| one.drains) else {
            return Err(Failure::NotDrained(minion));
        };
        if is_drained(one, &status) {
            return Ok(());
        }
        let own = (kind::DRAIN_WAITS.to_owned(), minion.to_string());
        let note = notes.into_iter().find(|note| note.key() == own);
        let note = note.or_else(|| minion_drain_note(&status, one, false));
        obstacles.observe(note.filter(|_| status.surveyed));
        let left = status.surveyed.then_some(one.replicas);
        if let Some(left) = left.filter(|left| printed != Some(*left)) {
            let begin = || Progress::begin("replicas moved", Unit::Items, Some(left));
            let progress = progress.get_or_insert_with(begin);
            progress.left(left);
            // On a shared terminal, the bar replaces these lines.
            if !(progress.is_drawn() && io::stdout().is_terminal()) {
                say(&format!("{} left", count(left, "replica")))?;
            }
            printed = Some(left);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints each lasting obstacle of a drain once.
#[derive(Default)]
pub(crate) struct Obstacles {
    last: Option<Alarm>,
    polls: u32,
}

impl Obstacles {
    /// The successive polls that must find an obstacle. Copies pause briefly between two scans.
    const POLLS: u32 = 3;

    pub(crate) fn observe(&mut self, note: Option<Alarm>) {
        self.polls = if note == self.last {
            self.polls.saturating_add(1)
        } else {
            1
        };
        if let Some(note) = note.as_ref().filter(|_| self.polls == Obstacles::POLLS) {
            eprintln!("dfs: {} {}", note.what, note.remedy);
        }
        self.last = note;
    }
}

pub(crate) async fn set_draining(
    admin: &Admin,
    minion: MinionId,
    drains: bool,
) -> Result<(), Failure> {
    ask!(admin, &format!("minion {minion}"), drain(minion, drains)).await
}

/// Time for one request, including an election on slow disks if the handover fails.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(40);
/// Each failed handover pauses the programs, so few are requested.
const HANDOVER_REQUESTS_MAX: u32 = 3;
/// Links through a relay that are passed over after a handover. The relay may be the master that leaves.
const RELAYS_MAX: u32 = 2;
/// Interval between checks for the new leader.
const HANDOVER_POLL: Duration = Duration::from_millis(50);

/// Returns a link to `chosen` once it leads. An election may lose the request, so it is repeated.
pub(crate) async fn lead(mut admin: Admin, chosen: &MasterStatus) -> Result<Admin, Failure> {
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
        sleep(HANDOVER_POLL).await;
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
