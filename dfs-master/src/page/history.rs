//! The plots of the last hour: throughput, operations and latency, as the mounts measure them.

use super::plot::{LATENCY, MINUTES, OPERATIONS, Series, THROUGHPUT, plot};
use crate::activity::Sample;
use dfs_proto::activity::Rates;
use maud::{Markup, html};

/// The content of the section, from samples in the order of time.
pub(super) fn history(samples: &[Sample]) -> Markup {
    if samples.is_empty() {
        return html! { p.card.note { "The plots appear a few seconds after the master starts." } };
    }
    let series = |name, value: fn(&Rates) -> Option<f64>| Series {
        name,
        points: samples
            .iter()
            .map(|one| (one.age, value(&one.mounts)))
            .collect(),
    };
    let read = series("read", |rates| Some(rates.read_bytes_per_s as f64));
    let write = series("write", |rates| Some(rates.written_bytes_per_s as f64));
    let operations = series("all mounts", |rates| Some(rates.operations_per_s));
    let latency = series("mean", |rates| Some(rates.latency?.as_secs_f64()));
    html! {
        div.thirds {
            (plot("Throughput", (&THROUGHPUT, &MINUTES), &[read, write]))
            (plot("Operations", (&OPERATIONS, &MINUTES), &[operations]))
            (plot("Latency", (&LATENCY, &MINUTES), &[latency]))
        }
    }
}
