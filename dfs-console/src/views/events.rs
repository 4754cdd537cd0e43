//! The events: what happened, and when?

use crate::{
    location::{Location, View},
    parts::{remark, table, with_commands},
    scene::Scene,
};
use dfs_host::report::{moment, printable};
use maud::{Markup, html};

pub(crate) fn events(scene: &Scene<'_>) -> Markup {
    let Some(events) = &scene.facts.events else {
        return html! { h1 { "Events" } (scene.withheld("the events")) };
    };
    let rows = events.iter().map(|one| {
        vec![
            html! { (moment(one.at)) " UTC" small { (scene.ago(one.at)) " · " (one.kind) } },
            html! { bdi { (with_commands(&printable(one.text.as_bytes()))) } },
        ]
    });
    let earlier = events.last().filter(|last| last.number > 1);
    html! {
        h1 { "Events" }
        div id="events" { @if events.is_empty() { (remark("The log has no earlier events.")) } @else { (table(&["Time", "*Event"], rows)) } }
        p.summary {
            @if scene.location.events_before.is_some() { a href=(Location::of(View::Events).href()) { "Newest events" } " " }
            @if let Some(last) = earlier { a href=(Location { events_before: Some(last.number), ..Location::of(View::Events) }.href()) { "Earlier events" } }
        }
    }
}
