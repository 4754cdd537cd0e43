//! The top of the page: the verdict of `dfs status`, the operator's next step, and the alarms.

use super::parts::with_commands;
use dfs_host::report::{Health, count, is_full};
use dfs_proto::service::Fleet;
use dfs_proto::{
    minion::Liveness,
    service::{Alarm, Status},
};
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
pub(super) fn next_step<'a>(status: &'a Status, fleet: &Fleet, read_only: bool) -> &'a str {
    let minions = || status.minions.iter();
    let disks = || minions().flat_map(|minion| &minion.disks);
    let lacking = status.under_replicated.iter().any(|blocks| *blocks > 0);
    if read_only {
        "Make space on the master's disk: the file system is read-only until then."
    } else if let Some(alarm) = status
        .alarms
        .iter()
        .find(|one| one.what.starts_with(Alarm::SILENT_MASTERS))
    {
        &alarm.remedy
    } else if status.alarms.is_empty() && fleet.machines.iter().any(|one| one.away_ms.is_some()) {
        "Finish the maintenance. Ask `dfs machine can-stop` before you stop another machine."
    } else if status.minions.is_empty() {
        "Start a minion, or add a machine with `dfs invite`."
    } else if minions().any(|one| one.liveness == Liveness::Dead) {
        "Start each dead minion again. If one is lost for good, run `dfs machine retire NAME`."
    } else if minions().any(|one| one.liveness == Liveness::Suspect || !one.confirmed) {
        "Check that each silent minion runs and reaches the master."
    } else if disks().any(|disk| disk.failed.is_some()) {
        "Repair or replace each failed disk, then run `dfs disk add DIR` on its machine."
    } else if status
        .under_replicated
        .first()
        .is_some_and(|lost| *lost > 0)
    {
        "Run `dfs check` to list the affected files."
    } else if minions().filter(|one| !one.drains).count() < status.copies_min as usize {
        "Add minions, or cancel a drain."
    } else if status.space.bytes_free == 0 || (lacking && disks().any(is_full)) {
        "Delete files, or add disks or minions."
    } else if lacking {
        "Wait for the repair. If it makes no progress, run `dfs check`."
    } else if let Some(alarm) = status.alarms.first() {
        &alarm.remedy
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
                li { strong { (with_commands(&alarm.what)) } p { (with_commands(&alarm.remedy)) } }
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
