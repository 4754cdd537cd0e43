//! The top of the overview: the verdict of `dfs status`, the operator's next step, and the alarms.

use crate::parts::{command, with_commands};
use dfs_host::report::{
    advice::{self, INVITE},
    count,
};
use dfs_proto::service::{Alarm, Fleet, Status};
use maud::{Markup, html};

/// Further alarms are folded away, so that a failed rack does not fill the screen.
const ALARMS_SHOWN: usize = 3;

/// The verdict with the next step.
pub(crate) fn banner(verdict: &str, sentence: &str, next_step: &str) -> Markup {
    html! {
        div class={ "verdict " (verdict) } {
            h1 { (with_commands(sentence)) }
            p { (with_commands(next_step)) }
            (commands(next_step))
        }
    }
}

/// Repeats the first command of a remedy, with a button that copies it. `dfs up` without its earlier
/// arguments would start another cluster.
fn commands(remedy: &str) -> Markup {
    let first = remedy
        .split('`')
        .skip(1)
        .step_by(2)
        .filter(|one| *one != "dfs up")
        .find(|one| one.starts_with("sudo ") || one.starts_with("dfs "));
    html! { @if let Some(line) = first { p.action { (command(line)) } } }
}

/// Returns the remedy for the most urgent cause.
pub(crate) fn next_step(status: &Status, fleet: &Fleet) -> String {
    let minions = || status.minions.iter();
    let lacking = status.under_replicated.iter().any(|blocks| *blocks > 0);
    let failure = status.alarms.iter().find(|one| one.label.is_failure);
    if let Some(alarm) = failure.or(status.alarms.first()) {
        alarm.remedy.clone()
    } else if fleet.machines.iter().any(|one| one.away_ms.is_some()) {
        "Finish the maintenance. `dfs machine reboot` waits until another machine can stop."
            .to_owned()
    } else if minions().any(|one| !one.confirmed) {
        let start = advice::start("minion");
        format!(
            "Check that each silent minion reaches the master. Start a stopped one with {start}."
        )
    } else if minions().filter(|one| !one.drains).count() < status.copies_min as usize {
        format!("Add minions with {INVITE}, or cancel a drain with `sudo dfs minion undrain`.")
    } else if status.space.bytes_free == 0 {
        format!(
            "Delete files, pass a new disk to `sudo dfs disk add`, or add minions with {INVITE}."
        )
    } else if lacking {
        "Wait for the repair. If it makes no progress, run `dfs check`.".to_owned()
    } else if status.blocks > 0 && !status.surveyed {
        "No action is needed. The master is counting the copies.".to_owned()
    } else if status.security.notice().is_some() {
        "Secure the cluster with `sudo dfs init`: see the alarm below.".to_owned()
    } else {
        "No action is needed.".to_owned()
    }
}

/// The alarms and the notes with their remedies; hidden if there are none.
pub(crate) fn alarms(status: &Status, fleet: &Fleet) -> Markup {
    let notice = status.security.notice();
    let (first, rest) = status
        .alarms
        .split_at(status.alarms.len().min(ALARMS_SHOWN));
    let items = |alarms: &[Alarm]| {
        html! {
            @for alarm in alarms {
                li { strong { (with_commands(&alarm.what)) } p { (with_commands(&alarm.remedy)) } (commands(&alarm.remedy)) }
            }
        }
    };
    let folded = |alarms: &[Alarm], name| {
        html! { details hidden[alarms.is_empty()] { summary { (count(alarms.len() as u64, name)) } ul { (items(alarms)) } } }
    };
    html! {
        section.card id="alarms" aria-label="Alarms and notes" hidden[first.is_empty() && notice.is_none() && fleet.notes.is_empty()] {
            ul {
                @if let Some(notice) = &notice {
                    li { strong { "The cluster is not secured." } p { (with_commands(notice)) } }
                }
                (items(first))
            }
            (folded(rest, "more alarm"))
            (folded(&fleet.notes, "note"))
        }
    }
}
