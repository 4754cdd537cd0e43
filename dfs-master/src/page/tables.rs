//! The tables of minions and mounts. Rows that need attention come first.
//!
//! On a narrow screen each row becomes a card, where `data-label` replaces the column heading.

use super::{
    parts::{badge, bar, rounded},
    plot::LATENCY,
};
use crate::activity::Activity;
use dfs_host::{
    report::{Health, count, is_full, minion_state, span, thousands},
    settings::show_bytes,
};
use dfs_proto::{
    activity::{Load, Waiting},
    minion::{DiskState, Liveness},
    service::{MinionStatus, Status},
};
use maud::{Markup, html};
use std::{cmp::Reverse, time::Duration};

/// The columns that both tables end with.
const RATES: [&str; 4] = ["Read", "Write", "Operations", "Latency"];
/// An operation that waits this long is highlighted.
const SLOW: Duration = Duration::from_secs(1);

/// The table of minions, with a bar for each disk.
pub(super) fn minions(status: &Status, activity: &Activity, now: Duration) -> Markup {
    if status.minions.is_empty() {
        return html! { p.card.note { "No minion has registered." } };
    }
    let troubled = |disk: &DiskState| disk.failed.is_some() || is_full(disk);
    let mut minions: Vec<_> = status.minions.iter().collect();
    minions.sort_by_key(|one| Reverse((level(one), one.disks.iter().any(troubled), one.drains)));
    let rows = html! {
        @for minion in minions {
            @let answers = level(minion) == Health::Well;
            @let load = activity.minion(minion.minion, now).filter(|_| answers);
            tr.silent[!answers] {
                th scope="row" {
                    span.id { (minion.minion) } " " bdi { (minion.host) }
                    @if !minion.rack.is_empty() { " " small { "rack " bdi { (minion.rack) } } }
                }
                td.state {
                    (badge(level(minion), minion_state(minion, status)))
                    @if !answers { " " small { "silent for " (span(minion.heartbeat_age_ms)) } }
                }
                td.wide { div.disks { @for one in &minion.disks { (disk(one)) } } }
                (numbers("Replicas", minion.replicas, load))
            }
        }
    };
    html! {
        (table(["Minion", "State", "Disks"], "Replicas", rows))
        ul.legend aria-hidden="true" {
            li.stored { "dfs blocks" } li.other { "other data and reserve" } li.free { "free" }
        }
    }
}

fn level(minion: &MinionStatus) -> Health {
    match minion.liveness {
        Liveness::Alive if minion.confirmed => Health::Well,
        Liveness::Alive | Liveness::Suspect => Health::Weakened,
        Liveness::Dead => Health::Failing,
    }
}

fn disk(disk: &DiskState) -> Markup {
    html! {
        div.disk.weakened[is_full(disk)] {
            bdi { (disk.path) }
            @if disk.failed.is_some() {
                (badge(Health::Failing, "out of service"))
            } @else {
                span {
                    @if is_full(disk) { (badge(Health::Weakened, "full")) " " }
                    (show_bytes(disk.bytes_free)) " free of " (show_bytes(disk.bytes_total))
                }
                (bar(disk.bytes_used, disk.bytes_free, disk.bytes_total))
            }
        }
    }
}

/// The table of mounts and other clients, with their waiting work.
pub(super) fn mounts(status: &Status, activity: &Activity, now: Duration) -> Markup {
    if status.sessions.is_empty() {
        return html! { p.card.note { "Nothing is mounted. Run " code { "dfs mount DIR" } "." } };
    }
    let sessions = status.sessions.iter();
    let mut mounts: Vec<_> = sessions
        .map(|one| (one, activity.mount(one.session, now)))
        .collect();
    mounts.sort_by_key(|(_, load)| load.is_none_or(|load| load.waiting.longest < SLOW));
    let rows = html! {
        @for (session, load) in mounts {
            tr {
                th scope="row" { bdi { (session.host) } }
                td.wide { bdi { (session.purpose) } }
                td.wide data-label="Waiting" {
                    @if let Some(load) = load { (waiting(load.waiting)) }
                    @else { span.note { "no recent report" } }
                }
                (numbers("Open files", session.open_inodes, load))
            }
        }
    };
    table(["Host", "Purpose", "Waiting"], "Open files", rows)
}

fn waiting(waiting: Waiting) -> Markup {
    let longest = span(u64::try_from(waiting.longest.as_millis()).unwrap_or(u64::MAX));
    let operations = format!("{}, for {longest}", count(waiting.operations, "operation"));
    html! {
        @if waiting.longest >= SLOW { (badge(Health::Weakened, &operations)) }
        @else if waiting.operations > 0 { (operations) }
        @else if waiting.unsent_bytes == 0 { span.note { "nothing" } }
        @if waiting.unsent_bytes > 0 { p { (show_bytes(waiting.unsent_bytes)) " to flush" } }
    }
}

fn table(texts: [&str; 3], counted: &str, rows: Markup) -> Markup {
    html! {
        table.card {
            thead { tr {
                @for heading in texts { th scope="col" { (heading) } }
                th.number scope="col" { (counted) }
                @for heading in RATES { th.number scope="col" { (heading) } }
            } }
            tbody { (rows) }
        }
    }
}

/// The numeric cells of a row: one count, and the rates. A dash stands for an unknown rate.
fn numbers(counted: &str, number: u64, load: Option<Load>) -> Markup {
    let cells = load.map(|Load { rates, .. }| {
        [
            Some(format!("{}/s", show_bytes(rates.read_bytes_per_s))),
            Some(format!("{}/s", show_bytes(rates.written_bytes_per_s))),
            Some(format!("{}/s", rounded(rates.operations_per_s))),
            rates.latency.map(|mean| LATENCY.show(mean.as_secs_f64())),
        ]
    });
    html! {
        td.number data-label=(counted) { (thousands(number)) }
        @for (heading, cell) in RATES.iter().zip(cells.unwrap_or_default()) {
            td.number data-label=(heading) { (cell.as_deref().unwrap_or("–")) }
        }
    }
}
