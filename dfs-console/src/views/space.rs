//! The space: which directories and owners fill it, and which quotas are full?

use super::growth;
use crate::{
    location::{Location, View},
    parts::{badge, bar, command, long_table, remark, section, text},
    scene::{Private, Scene, Tree},
};
use dfs_host::{
    report::{Health, count, printable, thousands},
    settings::show_bytes,
};
use dfs_proto::{
    name::Name,
    service::{Occupancy, QuotaStatus, Usage},
};
use maud::{Markup, html};
use std::cmp::Reverse;

/// The rows before a table's fold, and in all.
const ROWS_SHOWN: usize = 10;
const ROWS_MAX: usize = 200;
/// The most directories with a tile of their own.
const TILES_MAX: usize = 30;
/// The ratio of the treemap's width to its height that the tiles are laid out for.
const ASPECT: f64 = 2.0;
const OWN_FILES: &str = "Files directly in here";

type Entry = (Option<Name>, Usage);

pub(crate) fn space(scene: &Scene<'_>) -> Markup {
    html! {
        h1 { "Space" }
        div id="tree" {
            @match scene.private.map(|private| (private, &private.tree)) {
                Some((private, Some(Ok(tree)))) => { (scene.trail()) (directory(scene, private, tree)) }
                Some((_, Some(Err(why)))) => { (scene.trail()) p.card.note { (why) } }
                _ => (scene.withheld("the directories and their owners")),
            }
        }
        (section("quotas", "Quotas", quotas(scene)))
        (section("totals", "The whole cluster", totals(scene)))
    }
}

fn totals(scene: &Scene<'_>) -> Markup {
    let (space, facts) = (&scene.condition.status.space, scene.facts);
    html! {
        div.charts {
            div.card {
                dl.pairs {
                    dt { "Capacity" } dd { (show_bytes(space.bytes_total)) }
                    @if let Some(all) = facts.occupancy { dt { "Files" } dd { (show_bytes(all.file_bytes)) } }
                    @if let Some(held) = facts.snapshot_space.and_then(|all| all.held) { dt { "Old data in snapshots" } dd { (show_bytes(held)) } }
                    dt { "Free" } dd { (show_bytes(space.bytes_free)) }
                }
                p.note { "All sizes count one copy. Other data on the same disks also takes capacity." }
                p { (growth::forecast(scene).unwrap_or_default()) }
            }
            @if facts.charts.is_some() { (growth::chart(scene)) }
        }
    }
}

fn directory(scene: &Scene<'_>, private: &Private<'_>, tree: &Tree) -> Markup {
    let (mut entries, mut owners, mut total) = (
        Vec::from_iter(&tree.directories),
        tree.owners.clone(),
        Usage::default(),
    );
    entries.iter().for_each(|(_, usage)| total += *usage);
    entries.retain(|(name, usage)| name.is_some() || usage.files > 0);
    entries.sort_by_key(|(name, usage)| {
        (
            Reverse((usage.bytes, usage.files)),
            name.as_ref().map(Name::as_bytes),
        )
    });
    owners.sort_by_key(|(uid, usage)| (Reverse(usage.bytes), *uid));
    let row = |name: Markup, usage: &Usage| {
        vec![
            html! { (name) (bar(usage.bytes, total.bytes)) },
            html! { (show_bytes(usage.bytes)) },
            html! { (thousands(usage.files)) },
        ]
    };
    let linked = |name: &Option<Name>| {
        html! {
            @if let Some(name) = name { a href=(scene.location.below(name.as_bytes()).href()) { (text(name.as_bytes())) } }
            @else { span.note { (OWN_FILES) } }
        }
    };
    let directories = entries
        .iter()
        .take(ROWS_MAX)
        .map(|(name, usage)| row(linked(name), usage));
    let users = owners
        .iter()
        .take(ROWS_MAX)
        .map(|(uid, usage)| row(text((private.user_name)(*uid)), usage));
    let again = Location {
        recount: Some(tree.number),
        ..scene.location.clone()
    };
    html! {
        p.summary data-counting[!tree.has_owners] {
            strong { (show_bytes(total.bytes)) } " in " (count(total.files, "file"))
            @if !tree.has_directories { " so far " (badge(Health::Weakened, "counting")) }
            @else { ", counted " (scene.ago(tree.began)) ". " a href=(again.href()) { "Count again" } }
            " · " a href=(Location::at(View::History, &scene.location.path()).href()) { "Removed files" }
            @if tree.unreadable > 0 { " · " (badge(Health::Weakened, &format!("counted without {} that you may not read", count(tree.unreadable, "tree")))) }
        }
        (treemap(scene, &entries))
        div.halves {
            (section("directories", "Directories", html! {
                @if entries.is_empty() && tree.has_directories { (remark("This directory is empty.")) }
                @else { (long_table(&["Directory", "#Size", "#Files"], ROWS_SHOWN, directories)) }
                @if entries.len() > ROWS_MAX { p.note { "These are the largest " (ROWS_MAX) " of " (thousands(entries.len() as u64)) "." } }
            }))
            (section("owners", "Owners", html! {
                (long_table(&["Owner", "#Size", "#Files"], ROWS_SHOWN, users))
                @if !tree.has_owners { p.note { "The owners are still being counted." } }
            }))
        }
    }
}

/// The table below has the same links, so the keyboard and screen readers skip the map.
fn treemap(scene: &Scene<'_>, entries: &[&Entry]) -> Markup {
    let (largest, rest) = entries.split_at(entries.len().min(TILES_MAX));
    let tile = |(name, usage): &&Entry| match name {
        Some(name) => (
            printable(name.as_bytes()),
            usage.bytes,
            Some(scene.location.below(name.as_bytes()).href()),
        ),
        None => (OWN_FILES.to_owned(), usage.bytes, None),
    };
    let others = rest
        .iter()
        .fold(0, |sum, (_, usage)| usage.bytes.saturating_add(sum));
    let mut all = Vec::from_iter(largest.iter().map(tile).chain([(
        format!("{} smaller ones", rest.len()),
        others,
        None,
    )]));
    all.retain(|(_, bytes, _)| *bytes > 0);
    let sizes = Vec::from_iter(all.iter().map(|(_, bytes, _)| *bytes as f64));
    let percent = |part: f64| format!("{part:.2}%");
    html! {
        svg.treemap.empty[all.is_empty()] aria-hidden="true" {
            @for ((name, bytes, href), [x, y, width, height]) in all.iter().zip(tiles(&sizes, [0.0, 0.0, 100.0 * ASPECT, 100.0])) {
                a.plain[href.is_none()] href=[href] tabindex="-1" {
                    title { (name) ": " (show_bytes(*bytes)) }
                    svg x=(percent(x / ASPECT)) y=(percent(y)) width=(percent(width / ASPECT)) height=(percent(height)) {
                        rect width="100%" height="100%" {}
                        @if width > 8.0 && height > 8.0 {
                            @let is_narrow = width < 36.0;
                            text.optional[is_narrow] x="10" y="21" { (name) }
                            @if height > 15.0 { text.size.optional[is_narrow] x="10" y="39" { (show_bytes(*bytes)) } }
                        }
                    }
                }
            }
        }
    }
}

fn quotas(scene: &Scene<'_>) -> Markup {
    let all = match &scene.facts.quotas {
        None => return scene.withheld("all quotas"),
        Some(all) if all.is_empty() => {
            return remark("No quota applies here. `sudo dfs quota set` adds one.");
        }
        Some(all) => all,
    };
    let percent = |one: &QuotaStatus| one.limits.percent_used(one.bytes, one.inodes);
    let rows = all.iter().enumerate().map(|(index, one)| {
        let name = html! {
            @if one.path.is_empty() { "Quota " (index + 1) }
            @else { a href=(Location::at(View::Space, &one.path).href()) { (text(&one.path)) } }
            " "
            @match percent(one) {
                100.. => (badge(Health::Failing, "full")),
                _ if one.counting => (badge(Health::Weakened, "counting")),
                used @ Occupancy::NEARLY_FULL_PERCENT.. => (badge(Health::Weakened, &format!("{used} % used"))),
                used => span.note { (used) " % used" },
            }
        };
        vec![name, usage(one.bytes, one.limits.bytes, show_bytes), usage(one.inodes, one.limits.inodes, thousands)]
    });
    let total = scene.facts.occupancy.map_or(0, |all| all.quotas);
    html! {
        (long_table(&["Directory", "Size", "Files and directories"], ROWS_SHOWN, rows))
        p.note {
            @if total > all.len() as u64 { "This list has " (all.len()) " of " (count(total, "quota")) ". " }
            @if all.iter().any(|one| percent(one) >= 100) { "A full quota rejects writes: delete files, or raise it with " code { "dfs quota set" } ". " }
            "To list all quotas with their paths, run " (command("sudo dfs quota list"))
        }
    }
}

fn usage(used: u64, limit: Option<u64>, show: fn(u64) -> String) -> Markup {
    html! {
        (show(used))
        @if let Some(limit) = limit { " of " (show(limit)) div.failing[used >= limit] { (bar(used, limit)) } }
        @else { span.note { ", no limit" } }
    }
}
/// The left and top edge, the width and the height.
pub(crate) type Tile = [f64; 4];

/// One tile for each positive size, with an area in proportion to it. Sizes come largest first.
///
/// Each step cuts the longer side, near the middle of the sizes, so that most tiles are roughly square.
fn tiles(sizes: &[f64], [x, y, width, height]: Tile) -> Vec<Tile> {
    if sizes.len() < 2 {
        return vec![[x, y, width, height]; sizes.len()];
    }
    let (total, mut first, mut count) = (sizes.iter().sum::<f64>(), sizes[0], 1);
    while count + 1 < sizes.len() && first + sizes[count] / 2.0 < total / 2.0 {
        (first, count) = (first + sizes[count], count + 1);
    }
    let (wide, high) = (width * first / total, height * first / total);
    let (one, other) = match width >= height {
        true => ([x, y, wide, height], [x + wide, y, width - wide, height]),
        false => ([x, y, width, high], [x, y + high, width, height - high]),
    };
    [tiles(&sizes[..count], one), tiles(&sizes[count..], other)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiles_have_their_share_of_the_area_and_do_not_overlap() {
        let sizes = [400.0, 300.0, 100.0, 100.0, 60.0, 39.0, 1.0];
        let all = tiles(&sizes, [0.0, 0.0, 50.0, 20.0]);
        assert_eq!(all.len(), sizes.len());
        for (index, [x, y, width, height]) in all.iter().enumerate() {
            assert!((width * height - sizes[index]).abs() < 1e-6);
            assert!(x + width < 50.001 && y + height < 20.001);
            for [left, top, ..] in &all[index + 1..] {
                assert!(left + 1e-6 > x + width || top + 1e-6 > y + height);
            }
        }
    }
}
