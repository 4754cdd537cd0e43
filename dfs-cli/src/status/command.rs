//! Runs `dfs status`: fetches the status, probes the minions, prints, and sets the exit code.

use super::{json, page, reach::check_reach};
use crate::{
    admin::{Admin, retry::Retry},
    args,
    failure::{Failure, machine},
};
use dfs_host::{
    clock::{Clock, SystemClock},
    report::{Health, Problem, health},
};
use dfs_proto::{
    minion::Liveness,
    service::{Alarm, Condition},
    time::Timestamp,
};
use std::{io::Write, time::Duration};
use tokio::time::{Instant, interval};

/// Time for the minions of a started cluster to register and report.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks of a started cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A smaller gap between two clocks is not noted.
const CLOCK_GAP_MIN_MS: u64 = 60_000;

/// Compares the leader's clock with this machine's, because a lone master has no other witness.
fn clock_note(sent: Timestamp, theirs: Timestamp) -> Option<Alarm> {
    let gap_ms = sent
        .millis_since(theirs)
        .max(theirs.millis_since(SystemClock.wall()));
    (gap_ms > CLOCK_GAP_MIN_MS).then(|| Problem::LocalClockDiffers { gap_ms }.alarm())
}

/// Runs `dfs status`.
pub(crate) async fn run(args: &args::Status, out: &mut dyn Write) -> Result<(), Failure> {
    let questions = async |admin: &Admin| {
        let sent = SystemClock.wall();
        let mut facts = admin.summary().await?;
        let clock = facts.now.and_then(|theirs| clock_note(sent, theirs));
        let condition = facts.condition.as_mut().expect("a summary has it");
        condition
            .status
            .sessions
            .extend(facts.sessions.take().into_iter().flatten());
        check_reach(admin, condition).await;
        condition.fleet.notes.extend(clock);
        Ok(facts)
    };
    let (admin, facts) = Admin::inquire(&args.master, questions).await?;
    let Condition { status, fleet, .. } = facts.condition.as_ref().expect("a summary has it");
    let (health, sentence) = health(status, fleet);
    let text = match args.json {
        true => json::render(status, fleet, (health, &sentence), &facts),
        false => page::render(
            status,
            fleet,
            &admin.address.to_string(),
            &facts,
            args.details,
        ),
    };
    writeln!(out, "{}", text.trim_end()).map_err(machine("print"))?;
    match args.check && health != Health::Well {
        true => Err(Failure::NeedsAttention),
        false => Ok(()),
    }
}

/// Waits briefly for a healthy cluster with this many masters and minions, and describes its health.
pub(crate) async fn after_start(
    master: &args::Master,
    masters: usize,
    minions: usize,
) -> Result<String, Failure> {
    // Masters that start together on a slow machine may need several elections.
    let retry = if masters > 1 {
        Retry::OUTAGE
    } else {
        Retry::OUTAGE.within(Duration::ZERO)
    };
    let attempt =
        async |_| Admin::inquire(master, async |admin| settle(admin, masters, minions).await).await;
    Ok(retry.run(attempt).await?.1)
}

async fn settle(admin: &Admin, masters: usize, minions: usize) -> Result<String, Failure> {
    let (deadline, mut poll) = (Instant::now() + SETTLE_TIMEOUT, interval(POLL_INTERVAL));
    loop {
        poll.tick().await;
        let mut condition = admin.condition(false).await?;
        let voters = admin.group().await?.voters().0;
        check_reach(admin, &mut condition).await;
        let Condition { status, fleet, .. } = condition;
        let (health, sentence) = health(&status, &fleet);
        // A single copy raises a permanent alarm.
        let expected = if status.copies == 1 {
            Health::Weakened
        } else {
            Health::Well
        };
        let alive = status
            .minions
            .iter()
            .filter(|minion| minion.liveness == Liveness::Alive);
        if health <= expected && voters >= masters && alive.count() >= minions
            || Instant::now() >= deadline
        {
            return Ok(sentence);
        }
    }
}
