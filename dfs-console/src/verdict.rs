//! The top of the overview: the verdict of `dfs status`, the operator's next step, and the alarms.

use crate::{
    parts::{command, with_commands},
    scene::Scene,
};
use dfs_host::report::{
    Health,
    advice::{self, INVITE},
    count, health,
};
use dfs_proto::service::{Alarm, Condition, Fleet, MachineStatus, Presence, Status};
use maud::{Markup, html};

/// Further alarms are folded away, so that a failed rack does not fill the screen.
const ALARMS_SHOWN: usize = 3;
/// The verdict names so many lost machines, and counts more.
const MACHINES_NAMED: usize = 3;
/// The words of commands that give up data or a member. They get no button, so that the user reads their condition.
const IRREVERSIBLE: [&str; 5] = ["forget", "remove", "retire", "keep", "confirm"];

/// The verdict with the next step, and a button for its command.
pub(crate) fn banner(verdict: &str, sentence: &str, next_step: &str, line: Option<&str>) -> Markup {
    html! {
        div class={ "verdict " (verdict) } {
            h1 { (with_commands(sentence)) }
            p { (with_commands(next_step)) }
            (action(line))
        }
    }
}

/// The banner of the overview.
pub(crate) fn verdict(scene: &Scene<'_>) -> Markup {
    let Condition { status, fleet, .. } = scene.condition;
    let ((health, sentence), step) = (health(status, fleet), next_step(status, fleet));
    let lost = lost_machines(fleet).filter(|_| health == Health::Weakened);
    banner(
        health.word(),
        &lost.unwrap_or(sentence),
        &step,
        copied(scene, &step),
    )
}

/// The cause, in place of the clauses of `dfs status` about its effects. The alarms and cards have those.
fn lost_machines(fleet: &Fleet) -> Option<String> {
    let is_lost = |one: &&MachineStatus| one.presence == Presence::Down && one.away_ms.is_none();
    let names = Vec::from_iter(fleet.machines.iter().filter(is_lost).map(|one| &*one.name));
    let subject = match &names[..] {
        [] => return None,
        [name] => format!("machine {name} is"),
        few if few.len() <= MACHINES_NAMED => format!("machines {} are", few.join(", ")),
        many => format!("{} machines are", many.len()),
    };
    Some(format!(
        "weakened: {subject} down, and the others continue."
    ))
}

fn action(line: Option<&str>) -> Markup {
    html! { @if let Some(line) = line { p.action { (command(line)) } } }
}

/// The first command of a remedy, if it is safe to copy and suits the way in which the cluster was started.
fn copied<'a>(scene: &Scene<'a>, remedy: &'a str) -> Option<&'a str> {
    let mut quoted = remedy.split('`').skip(1).step_by(2);
    // `dfs up` without its earlier arguments would start another cluster.
    let first = quoted
        .find(|one| one.starts_with("sudo ") || one.starts_with("dfs ") && *one != "dfs up")?;
    let masters = scene.facts.masters.iter().flat_map(|group| &group.masters);
    let may_be_up = masters.clone().any(|one| one.address.starts_with("unix:"));
    match scene.private.map(|private| private.up) {
        _ if first
            .split(' ')
            .take(4)
            .any(|word| IRREVERSIBLE.contains(&word)) =>
        {
            None
        }
        Some(Some(up)) if first.starts_with("sudo systemctl start dfs-") => Some(up),
        Some(Some(_)) if first.starts_with("sudo systemctl ") => None,
        None if may_be_up && first.starts_with("sudo systemctl ") => None,
        _ => Some(first),
    }
}

/// Returns the remedy for the most urgent cause.
fn next_step(status: &Status, fleet: &Fleet) -> String {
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
pub(crate) fn alarms(scene: &Scene<'_>) -> Markup {
    let Condition { status, fleet, .. } = scene.condition;
    let (notice, step) = (status.security.notice(), next_step(status, fleet));
    let (first, rest) = status
        .alarms
        .split_at(status.alarms.len().min(ALARMS_SHOWN));
    let items = |alarms: &[Alarm]| {
        html! {
            @for alarm in alarms {
                li {
                    strong { (with_commands(&alarm.what)) }
                    // The banner has the first remedy.
                    @if alarm.remedy != step { p { (with_commands(&alarm.remedy)) } }
                    (action(copied(scene, &alarm.remedy).filter(|line| Some(*line) != copied(scene, &step))))
                }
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
