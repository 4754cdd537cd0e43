//! The top of the page: the verdict of `dfs status`, the operator's next step, and the alarms.

use super::parts::with_commands;
use dfs_host::report::{Health, count};
use dfs_proto::service::{Alarm, Fleet, Status};
use maud::{Markup, html};

/// Further alarms are folded away, so that a failed rack does not fill the screen.
const ALARMS_SHOWN: usize = 3;

/// The verdict with the next step.
pub(super) fn banner(health: Health, sentence: &str, next_step: &str) -> Markup {
    html! {
        div class={ "verdict " (health.word()) } {
            h1 { (with_commands(sentence)) }
            p { (with_commands(next_step)) }
        }
    }
}

/// Returns the remedy for the most urgent cause.
pub(super) fn next_step<'a>(status: &'a Status, fleet: &Fleet) -> &'a str {
    let minions = || status.minions.iter();
    let lacking = status.under_replicated.iter().any(|blocks| *blocks > 0);
    let failure = status.alarms.iter().find(|one| one.label.is_failure);
    if let Some(alarm) = failure.or(status.alarms.first()) {
        alarm.public_remedy()
    } else if fleet.machines.iter().any(|one| one.away_ms.is_some()) {
        "Finish the maintenance. `dfs machine reboot` waits until another machine can stop."
    } else if minions().any(|one| !one.confirmed) {
        "Check that each silent minion runs and reaches the master."
    } else if minions().filter(|one| !one.drains).count() < status.copies_min as usize {
        "Add minions, or cancel a drain."
    } else if status.space.bytes_free == 0 {
        "Delete files, or add disks or minions."
    } else if lacking {
        "Wait for the repair. If it makes no progress, run `dfs check`."
    } else if status.blocks > 0 && !status.surveyed {
        "Wait until the master has counted the copies."
    } else if status.security.notice().is_some() {
        "Secure the cluster: see the alarm below."
    } else {
        "No action is needed."
    }
}

/// The alarms with their remedies; hidden if there are none.
pub(super) fn alarms(status: &Status) -> Markup {
    let notice = status.security.notice();
    let (first, rest) = status
        .alarms
        .split_at(status.alarms.len().min(ALARMS_SHOWN));
    let items = |alarms: &[Alarm]| {
        html! {
            @for alarm in alarms {
                li { strong { (with_commands(&alarm.what)) } p { (with_commands(alarm.public_remedy())) } }
            }
        }
    };
    html! {
        section id="alarms" hidden[first.is_empty() && notice.is_none()] {
            h2 { "Alarms" }
            div.card {
                ul {
                    @if let Some(notice) = &notice {
                        li { strong { "The cluster is not secured." } p { (notice) } }
                    }
                    (items(first))
                }
                @if !rest.is_empty() {
                    details {
                        summary { (count(rest.len() as u64, "more alarm")) }
                        ul { (items(rest)) }
                    }
                }
            }
        }
    }
}
