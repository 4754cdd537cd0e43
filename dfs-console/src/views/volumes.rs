//! The volumes: which machine has each, how full is it, and how far does its past reach?

use crate::{
    parts::{badge, bar, long_table, remark, text},
    scene::Scene,
};
use dfs_host::{report::Health, settings::show_bytes};
use maud::{Markup, html};

/// The rows before the table's fold.
const ROWS_SHOWN: usize = 50;

pub(crate) fn volumes(scene: &Scene<'_>) -> Markup {
    let (Some(all), Some(_)) = (&scene.facts.volumes, scene.private) else {
        return html! { h1 { "Volumes" } (scene.withheld("the volumes")) };
    };
    let rows = all.iter().map(|one| {
        vec![
            html! { (text(one.name())) small { (text(&one.path)) } },
            html! {
                (text(one.ownership()))
                @for host in &one.fenced { small { (text(host)) " has lost it, and is fenced" } }
            },
            html! {
                (show_bytes(one.bytes))
                @if let Some(size) = one.size {
                    @if one.bytes >= size { " " (badge(Health::Weakened, "full")) }
                    (bar(one.bytes, size))
                }
            },
            html! { (one.size.map_or("no limit".to_owned(), show_bytes)) },
            html! { (one.copies) },
            html! { @if let Some(at) = one.oldest { (scene.ago(at)) } @else { "none" } },
        ]
    });
    let headings = [
        "*Volume",
        "Owner",
        "#Used",
        "#Size",
        "#Copies",
        "Oldest instant",
    ];
    html! {
        h1 { "Volumes" }
        div id="volumes" {
            @if all.is_empty() { (remark("There are no volumes. `sudo dfs volumes enable` offers them to Docker and Podman.")) }
            @else { (long_table(&headings, ROWS_SHOWN, rows)) }
        }
    }
}
