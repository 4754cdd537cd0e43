//! The machines, the notes and the latest events.

use super::parts::{badge, with_commands};
use crate::members::Member;
use dfs_host::report::{Health, machine_cells, moment};
use dfs_proto::service::{Fleet, MountStatus, Presence};
use maud::{Markup, html};

/// `dfs events` shows the earlier ones.
const EVENTS_SHOWN: usize = 15;

pub(super) fn table(fleet: &Fleet, mounts: &[MountStatus]) -> Markup {
    html! {
        table.card {
            thead { tr {
                @for heading in ["Machine", "State", "Roles", "Addresses", "Build"] { th scope="col" { (heading) } }
            } }
            tbody {
                @for one in &fleet.machines {
                    @let [name, state, rest @ ..] = machine_cells(one, mounts);
                    @let level = match (one.presence, one.away_ms) {
                        (Presence::Up | Presence::Idle, None) => Health::Well,
                        (Presence::Down, None) => Health::Failing,
                        _ => Health::Weakened,
                    };
                    tr {
                        th scope="row" { bdi { (name) } }
                        td.state { (badge(level, &state)) }
                        @for cell in rest { td.wide { bdi { (cell) } } }
                    }
                }
            }
        }
    }
}

/// The section; hidden if there are no notes.
pub(super) fn notes(fleet: &Fleet) -> Markup {
    html! {
        section id="notes" hidden[fleet.notes.is_empty()] {
            h2 { "Notes" }
            @for note in &fleet.notes {
                // A private remedy may name a file.
                p.card.note { (with_commands(&note.what)) " " (with_commands(note.public_remedy())) }
            }
        }
    }
}

pub(super) fn events(member: &Member) -> Markup {
    let latest = dfs_meta::machines::events(
        &member.host.group.reader().view_tables(),
        u64::MAX,
        EVENTS_SHOWN,
    );
    html! {
        table.card {
            thead { tr { @for heading in ["Time (UTC)", "Kind", "Event"] { th scope="col" { (heading) } } } }
            tbody {
                @for one in latest.unwrap_or_default() {
                    tr { th scope="row" { (moment(one.at)) } td.state { (one.kind) } td.wide { bdi { (one.text) } } }
                }
            }
        }
    }
}
