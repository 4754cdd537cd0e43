//! The overview: is all well, how full is the cluster, and when did its protections last succeed?

use super::{growth, history::last_backup};
use crate::{
    location::{Location, View},
    parts::{badge, bar},
    plot::{RESPONSE, THROUGHPUT, Window, plot},
    scene::Scene,
    verdict::{alarms, verdict},
};
use dfs_host::{
    report::{Health, count, span, thousands},
    settings::show_bytes,
};
use dfs_proto::{
    activity::{Period, Series},
    minion::Liveness,
    service::Status,
};
use maud::{Markup, html};

pub(crate) fn overview(scene: &Scene<'_>) -> Markup {
    let (hour, points) = (
        Window::of(Period::Hour, scene.now.seconds),
        scene.points(Series::CLUSTER, Period::Hour),
    );
    html! {
        (verdict(scene))
        div.figures {
            (card("space", View::Space, "Space", space(scene)))
            (card("protection", View::History, "Last successes", protection(scene)))
            (card("machines", View::Machines, "Machines", machines(scene)))
            (card("copies", View::Events, "Copies", copies(&scene.condition.status)))
        }
        (alarms(scene))
        div.charts.optional {
            @if scene.facts.charts.is_some() {
                (growth::chart(scene))
                (plot(html! { "Throughput" }, &THROUGHPUT, hour, &points))
                (plot(html! { "Response time" }, &RESPONSE, hour, &points))
            }
        }
    }
}

fn card(id: &str, view: View, title: &str, content: Markup) -> Markup {
    html! { section.card id=(id) { h2 { a href=(Location::of(view).href()) { (title) } } (content) } }
}

fn space(scene: &Scene<'_>) -> Markup {
    let space = &scene.condition.status.space;
    let (free, total) = (space.bytes_free, space.bytes_total);
    // `df` omits the files of other programs, and counts most old contents as free.
    let all = scene
        .condition
        .status
        .minions
        .iter()
        .flat_map(|one| &one.disks);
    let (mut disks_used, mut disks_total) = (0u64, 0u64);
    for disk in all.filter(|disk| disk.failed.is_none()) {
        disks_used = disks_used.saturating_add(disk.bytes_total.saturating_sub(disk.bytes_free));
        disks_total = disks_total.saturating_add(disk.bytes_total);
    }
    let percent = 100.0 * disks_used as f64 / disks_total.max(1) as f64;
    html! {
        p { span.figure { (show_bytes(free)) } " free of " (show_bytes(total)) }
        div.failing[free == 0] { (bar(disks_used, disks_total)) }
        p.note { "The disks are " (percent.round()) " % full, with snapshots and the files of other programs." }
        p { (growth::forecast(scene).unwrap_or_default()) }
        @if let Some(all) = scene.facts.occupancy.filter(|all| all.full_quotas > 0) {
            p { a href="./space#quotas" { (badge(Health::Weakened, &count(all.full_quotas, "full quota"))) } }
        }
    }
}

fn machines(scene: &Scene<'_>) -> Markup {
    let minions = &scene.condition.status.minions;
    let alive = minions
        .iter()
        .filter(|one| one.liveness == Liveness::Alive && one.confirmed);
    let disks = || minions.iter().flat_map(|one| &one.disks);
    let failed = disks().filter(|disk| disk.failed.is_some()).count() as u64;
    let (group, mounts) = (
        scene.facts.group(),
        scene
            .condition
            .fleet
            .machines
            .iter()
            .map(|one| u64::from(one.mounts))
            .sum(),
    );
    html! {
        p { span.figure { (alive.count()) " of " (minions.len()) } " minions store data" }
        p {
            (count(disks().count() as u64, "disk")) " and " (count(mounts, "mount"))
            @if failed > 0 { " " (badge(Health::Failing, &count(failed, "failed disk"))) }
        }
        @match group.voters() {
            (_, 0 | 1) => p { "One master, without failover" },
            (answering, all) => p { (answering) " of " (all) " masters answer" },
        }
    }
}

fn copies(status: &Status) -> Markup {
    let (lacking, repairs) = (status.under_replicated.iter().sum(), &status.repairs);
    html! {
        p { span.figure { (status.copies) } " of each new file" }
        @if lacking > 0 {
            @let level = if status.under_replicated[0] > 0 { Health::Failing } else { Health::Weakened };
            p { (badge(level, &format!("{} with too few", count(lacking, "block")))) }
            @match (repairs.wanting, repairs.left_ms) {
                (0, _) => p { "The repair waits for a dead minion to return, or for a good copy and free space." },
                (_, Some(left)) => p { "Repaired in about " (span(left)) ", at " (show_bytes(repairs.bytes_per_s)) "/s" },
                (_, None) => p { "The repair has begun." },
            }
        } @else if status.blocks > 0 && !status.surveyed {
            p { "The copies are being counted." }
        } @else {
            p { "No copy is missing." }
        }
        p { "Files and directories: " (thousands(status.space.inodes_used)) }
    }
}

fn protection(scene: &Scene<'_>) -> Markup {
    let snapshots = scene.facts.snapshots.as_ref();
    let offsite = scene.condition.offsite.as_ref();
    html! {
        dl.pairs {
            dt { "Snapshot" }
            dd { @match snapshots.map(|all| all.times.last()) {
                Some(Some(at)) => (scene.ago(*at)),
                Some(None) => "none",
                None => "unknown",
            } }
            dt { "Off-site backup" }
            dd { @match offsite.map(|state| state.complete) {
                Some(Some(backup)) => (scene.ago(backup.at)),
                Some(None) => "none yet",
                None => "not set up",
            }
            @if offsite.is_some_and(|state| state.failure.is_some()) { " " (badge(Health::Weakened, "last run failed")) } }
            dt { "Metadata backup" }
            dd { @if let Some(at) = last_backup(scene) { (scene.ago(at)) } @else { "none known" } }
            dt { "Scrub of all disks" }
            dd { (scrub(scene)) }
        }
    }
}

/// The age of the oldest scrub, once each working disk has had one.
fn scrub(scene: &Scene<'_>) -> Markup {
    let Some(scrubs) = &scene.facts.scrubs else {
        return html! { "unknown" };
    };
    let mut times = Vec::new();
    // A new leader never hears of a silent minion's scrubs.
    let minions = scene.condition.status.minions.iter();
    for minion in minions.filter(|one| one.liveness == Liveness::Alive) {
        for disk in minion.disks.iter().filter(|disk| disk.failed.is_none()) {
            let own = scrubs
                .iter()
                .find(|(id, path, _)| *id == minion.minion && *path == disk.path);
            times.push(own.map(|(.., at)| *at));
        }
    }
    html! {
        @match (times.iter().min(), times.iter().flatten().count()) {
            (Some(Some(oldest)), _) => (scene.ago(*oldest)),
            (_, 0) => "none yet",
            (_, done) => { (done) " of " (times.len()) " so far" }
        }
    }
}
