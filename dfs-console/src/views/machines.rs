//! The machines: which one, or which disk, is slow, full or missing? Those that need attention come first.

use crate::{
    location::{Location, View},
    parts::{
        RATES, SLOW, badge, bar, rate_cells, remark, section, stalled, table, text, with_commands,
    },
    plot::{OPERATIONS, RESPONSE, SPACE, THROUGHPUT, Window, plot},
    scene::Scene,
};
use dfs_host::{
    report::{Health, cold_line, is_full, machine_cells, minion_state, span, thousands},
    settings::show_bytes,
};
use dfs_proto::{
    activity::{Load, Series},
    minion::{DiskState, Liveness},
    service::{GroupStatus, MachineStatus, MinionStatus, Presence},
};
use maud::{Markup, html};
use std::cmp::Reverse;

pub(crate) fn machines(scene: &Scene<'_>) -> Markup {
    let mut all = Vec::from_iter(&scene.condition.fleet.machines);
    if let Some(name) = &scene.location.machine {
        return html! {
            h1 { (text(name)) }
            @match all.iter().find(|one| one.name == *name) {
                Some(machine) => (one(scene, machine)),
                None => (remark("The cluster has no machine of this name that you may see.")),
            }
        };
    }
    all.sort_by_cached_key(|machine| Reverse(trouble(scene, machine)));
    let status = &scene.condition.status;
    html! {
        h1 { "Machines" }
        (list(scene, &all))
        (masters(&scene.facts.group()))
        (standby_copies(scene))
        p.note { @if let Some(cold) = &scene.condition.cold { "Erasure coding: " (with_commands(&cold_line(cold, status))) } }
        p.note { "The leading master runs build " (status.build) ", and has led for " (span(status.up_ms)) ". The file system's id is " (status.filesystem) "." }
    }
}

fn minions<'a>(
    scene: &Scene<'a>,
    machine: &MachineStatus,
) -> impl Iterator<Item = &'a MinionStatus> {
    scene
        .condition
        .status
        .minions
        .iter()
        .filter(|one| machine.minions.contains(&one.minion))
}

fn level(machine: &MachineStatus) -> Health {
    match (machine.presence, machine.away_ms) {
        (Presence::Up | Presence::Idle, None) => Health::Well,
        (Presence::Down, None) => Health::Failing,
        _ => Health::Weakened,
    }
}

/// The state of a machine of which only some daemons answer.
fn silent_parts(scene: &Scene<'_>, machine: &MachineStatus) -> Option<String> {
    let masters = scene.facts.masters.iter().flat_map(|group| &group.masters);
    let masters =
        masters.filter(|one| machine.masters.contains_key(&one.member) && one.silent_ms.is_some());
    let minions =
        minions(scene, machine).filter(|one| one.liveness != Liveness::Alive || !one.confirmed);
    let minions = minions.map(|one| format!("minion {}", one.minion));
    let parts = Vec::from_iter(masters.map(|_| "master".to_owned()).chain(minions));
    let is_partial = machine.presence == Presence::Partial && machine.away_ms.is_none();
    (is_partial && !parts.is_empty()).then(|| format!("{} down", parts.join(" and ")))
}

/// The worst finding about a machine, its minions and their disks.
fn trouble(scene: &Scene<'_>, machine: &MachineStatus) -> Health {
    let disks = minions(scene, machine).flat_map(|minion| {
        minion
            .disks
            .iter()
            .filter_map(|disk| fault(scene, minion, disk))
    });
    let is_slow = load(scene, machine).is_some_and(|load| load.waiting.longest >= SLOW);
    let levels = disks
        .map(|(level, _)| level)
        .chain(is_slow.then_some(Health::Weakened));
    levels.fold(level(machine), Health::max)
}

fn fault(
    scene: &Scene<'_>,
    minion: &MinionStatus,
    disk: &DiskState,
) -> Option<(Health, &'static str)> {
    let mut notes = scene.facts.disk_notes.iter().flatten();
    let note = notes
        .find(|(id, path, _)| *id == minion.minion && *path == disk.path)
        .map(|(.., note)| note);
    Some(match note {
        _ if disk.failed.is_some() => (Health::Failing, "failed"),
        _ if minion.liveness == Liveness::Dead => (Health::Failing, "missing"),
        Some(note) if note.hangs => (Health::Failing, "hangs"),
        Some(note) if note.crawls => (Health::Weakened, "slow"),
        _ if is_full(disk) => (Health::Weakened, "full"),
        _ if scene.condition.drain(minion.minion, &disk.path).is_some() => {
            (Health::Well, "being emptied")
        }
        _ => return None,
    })
}

/// The sum of a machine's minions.
fn load(scene: &Scene<'_>, machine: &MachineStatus) -> Option<Load> {
    let all = scene.facts.activity.iter().flat_map(|all| &all.minions);
    let own = all
        .filter(|one| machine.minions.contains(&one.minion))
        .filter_map(|one| one.load);
    own.reduce(|mut sum, one| {
        let (total, rates) = (&mut sum.rates, one.rates);
        total.operations_per_s += rates.operations_per_s;
        total.read_bytes_per_s = total
            .read_bytes_per_s
            .saturating_add(rates.read_bytes_per_s);
        total.written_bytes_per_s = total
            .written_bytes_per_s
            .saturating_add(rates.written_bytes_per_s);
        // The slowest minion matters.
        total.latency = total.latency.max(rates.latency);
        sum.waiting.longest = sum.waiting.longest.max(one.waiting.longest);
        sum
    })
}

fn list(scene: &Scene<'_>, machines: &[&MachineStatus]) -> Markup {
    let rows = machines.iter().map(|machine| {
        let [name, state, roles, ..] = machine_cells(machine, &scene.condition.mounts);
        let (load, own) = (load(scene, machine), Location { machine: Some(name.clone()), ..Location::of(View::Machines) });
        let cells = [
            html! {
                a href=(own.href()) { (text(&name)) } " " (badge(level(machine), &silent_parts(scene, machine).unwrap_or(state)))
                @if let Some(load) = load { (stalled(load.waiting)) }
                small { (roles) }
            },
            html! { div.disks { @for minion in minions(scene, machine) { (disks(scene, minion)) } } },
        ];
        [cells.into(), rate_cells(load.map(|load| load.rates))].concat()
    });
    html! { div id="machines" { (table(&[&["Machine", "*Disks"], &RATES[..]].concat(), rows)) } }
}

fn disks(scene: &Scene<'_>, minion: &MinionStatus) -> Markup {
    let state = minion_state(minion, &scene.condition.status);
    html! {
        @if state != "alive" {
            p {
                (badge(if minion.liveness == Liveness::Dead { Health::Failing } else { Health::Weakened }, &format!("minion {} is {state}", minion.minion)))
                @if minion.liveness != Liveness::Alive { " " span.note { "silent for " (span(minion.heartbeat_age_ms)) } }
            }
        }
        @for disk in &minion.disks {
            @let fault = fault(scene, minion, disk);
            div class={ "disk " (fault.map_or("", |(level, _)| level.word())) } {
                span { (text(&disk.path)) @if let Some((level, word)) = fault { " " (badge(level, word)) } }
                @if let Some(why) = &disk.failed { (text(why)) } @else {
                    span { (show_bytes(disk.bytes_free)) " free of " (show_bytes(disk.bytes_total)) }
                    (bar(disk.bytes_total.saturating_sub(disk.bytes_free), disk.bytes_total))
                }
            }
        }
    }
}

/// One machine with its charts.
fn one(scene: &Scene<'_>, machine: &MachineStatus) -> Markup {
    let [name, _, _, addresses, builds] = machine_cells(machine, &scene.condition.mounts);
    let window = Window::of(scene.location.period, scene.now.seconds);
    let work = |series| {
        let points = scene.points(series, window.period);
        html! { div.charts {
            (plot(html! { "Throughput" }, &THROUGHPUT, window, &points))
            (plot(html! { "Operations" }, &OPERATIONS, window, &points))
            (plot(html! { "Response time" }, &RESPONSE, window, &points))
        } }
    };
    let disks = html! { div.charts { @for minion in minions(scene, machine) { @for disk in &minion.disks {
        (plot(text(&disk.path), &SPACE, window, &scene.points(Series::disk(&minion.host, &disk.path), window.period)))
    } } } };
    html! {
        (list(scene, &[machine]))
        dl.card.pairs.about {
            dt { "Addresses" } dd { @if addresses.is_empty() { "only local sockets" } @else { (text(addresses)) } }
            dt { "Build" } dd { (text(builds)) }
            @for minion in minions(scene, machine) {
                dt { "Minion " (minion.minion) }
                dd { (thousands(minion.replicas)) " copies of blocks" @if !minion.rack.is_empty() { ", in rack " (text(&minion.rack)) } }
                @for (_, path, at) in scene.facts.scrubs.iter().flatten().filter(|(id, ..)| *id == minion.minion) {
                    dt { "Last scrub" } dd { (scene.ago(*at)) " on " (text(path)) }
                }
            }
        }
        @if scene.facts.charts.is_none() { (scene.withheld("the charts")) } @else {
            (scene.periods())
            @if !machine.minions.is_empty() {
                (section("storage", "Work of its minions", work(Series::minions(&name))))
                (section("disks", "Space on its disks", disks))
            }
            @if machine.mounts > 0 || !scene.points(Series::mounts(&name), window.period).is_empty() {
                (section("mounts", "Work of its mounts", work(Series::mounts(&name))))
            }
        }
    }
}

/// The table of masters; hidden for a lone master.
pub(crate) fn masters(group: &GroupStatus) -> Markup {
    if group.masters.len() < 2 {
        return html! { section id="masters" hidden {} };
    }
    let rows = group.masters.iter().map(|one| {
        let (level, why) = match (one.silent_ms, &one.behind) {
            (Some(silence), _) => (Health::Failing, format!("silent for {}", span(silence))),
            (None, Some(why)) => (Health::Weakened, why.clone()),
            (None, None) => (Health::Well, String::new()),
        };
        vec![
            html! { (text(group.name(one))) " " (badge(level, one.role.word())) small { (why) } },
            html! { span.note { (text(&one.address)) } },
            html! { (thousands(one.lag)) },
            html! { (format!("{:.1} ms", one.sync_us as f64 / 1e3)) },
        ]
    });
    let (answering, voters) = group.voters();
    let content = html! {
        (table(&["Master", "*Address", "#Changes behind", "#Disk sync"], rows))
        p.note { (answering) " of " (voters) " voters answer: " (group.margin()) "." }
    };
    section("masters", "Masters", content)
}

/// The copies of a lone master's log.
fn standby_copies(scene: &Scene<'_>) -> Markup {
    let status = &scene.condition.status;
    let is_dead = |minion| {
        status
            .minions
            .iter()
            .any(|one| one.minion == minion && one.liveness == Liveness::Dead)
    };
    html! {
        p.note hidden[status.standby_copies.is_empty()] {
            "Standby copies of the master's metadata:"
            @for copy in &status.standby_copies {
                " On minion " (copy.minion) ", "
                @if is_dead(copy.minion) { "dead." }
                @else if !copy.whole { "not complete yet." }
                @else if copy.behind == 0 { "up to date." }
                @else { (span(copy.behind_ms)) " behind." }
            }
        }
    }
}
