//! The table of masters, with their roles and lags.

use super::parts::badge;
use dfs_host::report::{Health, span, thousands};
use dfs_proto::service::GroupStatus;
use maud::{Markup, html};

/// The section; empty for a lone master.
pub(super) fn masters(status: &GroupStatus) -> Markup {
    if status.masters.len() < 2 {
        return html! { section id="masters" hidden {} };
    }
    let (answering, voters) = status.voters();
    html! {
        section id="masters" {
            h2 { "Masters" }
            table.card {
                thead { tr {
                    @for heading in ["Master", "Role", "Address"] { th scope="col" { (heading) } }
                    @for heading in ["Lag in entries", "Sync"] { th.number scope="col" { (heading) } }
                } }
                tbody {
                    @for one in &status.masters {
                        tr.silent[one.silent_ms.is_some()] {
                            th scope="row" { bdi { (status.name(one)) } }
                            td.state {
                                @if let Some(silence) = one.silent_ms {
                                    (badge(Health::Failing, one.role.word())) " " small { "silent for " (span(silence)) }
                                } @else if let Some(why) = &one.behind {
                                    (badge(Health::Weakened, one.role.word())) " " small { (why) }
                                } @else { (badge(Health::Well, one.role.word())) }
                            }
                            td.wide { bdi { (one.address) } }
                            td.number data-label="Lag in entries" { (thousands(one.lag)) }
                            td.number data-label="Sync" { (format!("{:.1} ms", one.sync_us as f64 / 1e3)) }
                        }
                    }
                }
            }
            p.note { (answering) " of " (voters) " voters answer: " (status.margin()) "." }
        }
    }
}
