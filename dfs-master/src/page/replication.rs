//! The redundancy of data and metadata: under-replicated blocks, their repair, and standby copies.

use super::parts::badge;
use dfs_host::{
    report::{Health, count, span, thousands},
    settings::show_bytes,
};
use dfs_proto::{
    log::StandbyStatus,
    minion::Liveness,
    service::{RepairProgress, Status},
};
use maud::{Markup, html};

/// The content of the section.
pub(super) fn replication(status: &Status, has_several_voters: bool) -> Markup {
    let lacking = status.under_replicated.iter().sum();
    html! {
        dl.card.thirds {
            div { dt { "Under-replicated blocks" } (blocks(status, lacking)) }
            div { dt { "Repair" } (repair(&status.repairs, lacking)) }
            div {
                dt { "Standby copies of the master's log" }
                @if has_several_voters { dd.lead { "Each master has the log" } } @else { (standbys(status)) }
            }
        }
    }
}

fn blocks(status: &Status, lacking: u64) -> Markup {
    let by_copies = status.under_replicated.iter().enumerate();
    html! {
        dd.lead {
            @if status.surveyed { (thousands(lacking)) " of " (thousands(status.blocks)) }
            @else { "Still counting" }
        }
        @for (left, blocks) in by_copies.filter(|(_, blocks)| **blocks > 0) {
            dd {
                (count(*blocks, "block")) " with "
                @match left {
                    0 => { (badge(Health::Failing, "no good copy")) }
                    1 => { (badge(Health::Weakened, "1 copy left")) }
                    _ => { (badge(Health::Weakened, &format!("{left} copies left"))) }
                }
            }
        }
        @if status.damaged_replicas > 0 {
            dd { (count(status.damaged_replicas, "damaged replica")) }
        }
    }
}

fn repair(repairs: &RepairProgress, lacking: u64) -> Markup {
    html! {
        @if repairs.wanting + repairs.moving > 0 {
            dd.lead {
                @if let Some(left) = repairs.left_ms {
                    "About " (span(left)) " left, at " (show_bytes(repairs.bytes_per_s)) "/s"
                } @else { "Time left not yet known" }
            }
            dd {
                (count(repairs.wanting, "block")) " to copy, " (thousands(repairs.moving))
                " to move, " (thousands(repairs.under_way)) " under way"
            }
        } @else if lacking > 0 {
            dd.lead { "Waiting" }
            dd {
                "A repair needs a good copy, and another minion with a working disk and space. "
                "For a dead minion, it first waits for " code { "--repair-after" } "."
            }
        } @else {
            dd.lead { "Idle" }
        }
        @if repairs.copies > 0 {
            dd { (show_bytes(repairs.bytes)) " copied since the master started" }
        }
    }
}

fn standbys(status: &Status) -> Markup {
    let copies = &status.standby_copies;
    let is_dead = |copy: &StandbyStatus| {
        let mut minions = status.minions.iter();
        minions.any(|one| one.minion == copy.minion && one.liveness == Liveness::Dead)
    };
    html! {
        dd.lead { (copies.iter().filter(|copy| copy.whole && !is_dead(copy)).count()) " usable" }
        @for copy in copies {
            dd {
                "Minion " (copy.minion) " on " bdi { (copy.host) } ": "
                @if is_dead(copy) { "dead" }
                @else if !copy.whole { "not complete yet" }
                @else if copy.behind == 0 { "up to date" }
                @else { (span(copy.behind_ms)) " behind" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_is_idle_waits_or_shows_the_time_left() {
        let shown = |repairs, lacking| repair(&repairs, lacking).into_string();
        assert!(shown(RepairProgress::default(), 0).contains("Idle"));
        assert!(shown(RepairProgress::default(), 7).contains("Waiting"));
        let running = RepairProgress {
            wanting: 7,
            bytes_per_s: 40 << 20,
            left_ms: Some(200_000),
            ..RepairProgress::default()
        };
        assert!(shown(running, 7).contains("About 3 min left, at 40.0 MiB/s"));
    }
}
