//! Runs `dfs status`: fetches the status, probes the minions, prints, and sets the exit code.

use crate::{
    args,
    shared::{
        admin::Admin,
        failure::{Failure, machine},
        status::{json, page, reach::check_reach},
    },
};
use dfs_host::{
    clock::{Clock, SystemClock},
    report::{Health, Problem, health},
};
use dfs_proto::{
    service::{Alarm, Condition},
    time::Timestamp,
};
use std::io::Write;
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
