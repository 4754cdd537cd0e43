//! Assembles the HTML document from its sections.
//!
//! Each section keeps its position in every state, because the script patches the page by position.

use super::machines;
use super::{
    history::history,
    masters::masters,
    parts::{bar, section},
    quotas::quotas,
    replication::replication,
    tables::{minions, mounts},
    used_space::{Sample, UsedSpace},
    verdict::{alarms, banner, next_step},
};
use crate::{leader::Leader, members::Member};
use dfs_host::{
    report::{Health, advice, cold_line, count, health, moment, span, thousands},
    settings::show_bytes,
};
use dfs_proto::{
    error::FsError,
    minion::Liveness,
    service::{Condition, Status},
    time::Timestamp,
};
use maud::{DOCTYPE, Markup, html};

/// The page of a cluster. Only the leader's has the sections on present work.
pub(super) fn document(
    condition: &Condition,
    member: &Member,
    leader: Option<&Leader>,
    used_space: &UsedSpace,
) -> Markup {
    let (Condition { status, fleet, .. }, group) = (condition, member.status());
    let (health, sentence) = health(status, fleet);
    let held = leader.map(|leader| leader.snapshots.held().unwrap_or(0));
    let now = member.host.clock.wall();
    let of_leader = |title, content: &dyn Fn(&Leader) -> Markup| {
        let elsewhere = || {
            html! {
                p.card.note {
                    "This master follows " bdi { (group.leader().map(|one| group.name(one)).unwrap_or_default()) }
                    ", whose page has this section."
                }
            }
        };
        section(title, leader.map_or_else(elsewhere, content))
    };
    let content = html! {
        (banner(health, &sentence, &next_step(status, fleet)))
        (figures(status, held))
        (alarms(status))
        (machines::notes(fleet))
        (section("Machines", machines::table(fleet, &condition.mounts)))
        (masters(&group))
        (section("Replication", replication(status, member.host.group.has_several_voters())))
        @if let Some(cold) = &condition.cold {
            (section("Cold", html! { p.card.note { (super::parts::with_commands(&cold_line(cold, status))) } }))
        }
        (of_leader("Activity", &|leader| history(&leader.activity.history(leader.now()))))
        (section("Space", used_space.section(Sample::of(status, now), now)))
        (section("Quotas", quotas(|after, limit| member.host.group.reader().quotas(after, limit))))
        (of_leader("Minions", &|leader| minions(status, &leader.activity, leader.now())))
        (of_leader("Mounts", &|leader| mounts(status, &leader.activity, leader.now())))
        (section("Events", machines::events(member)))
        p.about {
            "Master up " (span(status.up_ms)) " · " (status.build)
            " · file system " (status.filesystem)
            @if let Some(at) = fleet.backed_up { " · last backup " (moment(at)) " UTC" }
        }
    };
    frame(health, now, content)
}

/// The page of a master that gets no verdict from a leader.
pub(super) fn without_leader(member: &Member) -> Markup {
    let status = member.status();
    let (health, sentence, next_step) = match status.leader() {
        Some(leader) => (
            Health::Weakened,
            format!(
                "This master follows {}, but gets no verdict from it.",
                status.name(leader)
            ),
            "The leader is busy, or runs an earlier build. Run `dfs status`.".to_owned(),
        ),
        None => (
            Health::Failing,
            format!("failing: no master leads; {}.", status.margin()),
            member.findings().first().map_or(
                format!("Start the silent masters with {}.", advice::start("master")),
                |one| format!("{} {}", one.what, one.remedy),
            ),
        ),
    };
    let content = html! { (banner(health, &sentence, &next_step)) (masters(&status)) };
    frame(health, member.host.clock.wall(), content)
}

/// The page of a master that cannot read its own state.
pub(super) fn unavailable(error: &FsError, taken: Timestamp) -> Markup {
    let sentence = format!("failing: the master cannot read its state: {error}.");
    let content = banner(
        Health::Failing,
        &sentence,
        &format!(
            "Check the master's disk, and see {}.",
            advice::log("master")
        ),
    );
    frame(Health::Failing, taken, content)
}

fn frame(health: Health, taken: Timestamp, content: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "dfs: " (health.word()) }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="page.css";
                script type="module" src="page.js" {}
            }
            body {
                header {
                    p.brand { img src="icon.svg" alt="" width="22" height="22"; "dfs" }
                    nav aria-label="Sections" {
                        @for title in ["Replication", "Activity", "Space", "Quotas", "Minions", "Mounts", "Events"] {
                            a href={ "#" (title.to_lowercase()) } { (title) }
                        }
                    }
                    p.clock {
                        span id="taken" { (moment(taken)) " UTC" }
                        button id="pause" type="button" hidden { "Pause" }
                        noscript { a href="./" { "Reload" } }
                    }
                }
                div id="stale" role="alert" {}
                main { (content) }
            }
        }
    }
}

fn figures(status: &Status, held: Option<u64>) -> Markup {
    let (free, total) = (status.space.bytes_free, status.space.bytes_total);
    let all = &status.minions;
    let alive = all
        .iter()
        .filter(|one| one.liveness == Liveness::Alive && one.confirmed);
    let disks = all.iter().map(|one| one.disks.len() as u64).sum();
    html! {
        dl.figures {
            div.card {
                dt { "Free space" }
                dd.figure { (show_bytes(free)) }
                dd { "of " (show_bytes(total)) " for files" @if let Some(held) = held { "; snapshots hold " (show_bytes(held)) } }
                dd.failing[free == 0] { (bar(total.saturating_sub(free), free, total)) }
            }
            div.card {
                dt { "Minions alive" }
                dd.figure { (alive.count()) " of " (all.len()) }
                dd { (count(disks, "disk")) " in all" }
            }
            div.card {
                dt { "Files and directories" }
                dd.figure { (thousands(status.space.inodes_used)) }
                dd { "with " (count(status.blocks, "block")) }
            }
            div.card {
                dt { "Copies wanted" }
                dd.figure { (status.copies) }
                dd { "a write needs " (status.copies_min) }
            }
        }
    }
}
