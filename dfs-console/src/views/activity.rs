//! The activity: which user, mount and directory is busy, and which process waits for a lock?

use crate::{
    location::{Location, View},
    parts::{RATES, long_table, rate_cells, remark, section, stalled, table, text},
    plot::{OPERATIONS, RESPONSE, THROUGHPUT, Window, plot},
    scene::Scene,
};
use dfs_host::{report::count, settings::show_bytes};
use dfs_proto::{
    activity::{Overview, Rates, Series},
    service::LockWait,
};
use maud::{Markup, html};

/// The rows before a table's fold.
const ROWS_SHOWN: usize = 8;

pub(crate) fn activity(scene: &Scene<'_>) -> Markup {
    let Some(all) = &scene.facts.activity else {
        return html! { h1 { "Activity" } (scene.withheld("the activity")) };
    };
    let window = Window::of(scene.location.period, scene.now.seconds);
    let points = scene.points(Series::CLUSTER, window.period);
    html! {
        div.title { h1 { "Activity" } (scene.periods()) }
        div.charts {
            (plot(html! { "Throughput" }, &THROUGHPUT, window, &points))
            (plot(html! { "Operations" }, &OPERATIONS, window, &points))
            (plot(html! { "Response time" }, &RESPONSE, window, &points))
        }
        @if let Some(private) = scene.private {
            (section("users", "Busy users", users(scene, private.user_name)))
            (section("directories", "Busy directories", directories(all)))
        } @else { (scene.withheld("the busy users and directories")) }
        (section("mounts", "Mounts", mounts(all)))
        (section("locks", "Waiting for locks", locks(scene.facts.lock_waits.as_deref().unwrap_or_default())))
    }
}

/// A table of names with their rates, or a remark if there are none.
fn rated(heading: &str, none: &str, rows: impl Iterator<Item = (Markup, Option<Rates>)>) -> Markup {
    let rows = Vec::from_iter(rows.map(|(name, rates)| [vec![name], rate_cells(rates)].concat()));
    match rows.is_empty() {
        true => remark(none),
        false => long_table(&[&[heading], &RATES[..]].concat(), ROWS_SHOWN, rows),
    }
}

fn users(scene: &Scene<'_>, user_name: fn(u64) -> String) -> Markup {
    let rows = scene.facts.users.iter().flatten().map(|user| {
        let name = html! {
            (text(user_name(user.uid.into())))
            small {
                @if let Some((pid, program)) = &user.process { (text(program)) ", process " (pid) " " }
                "on " (text(&user.host)) @if user.mounts > 1 { ", and " (count(user.mounts - 1, "other mount")) }
            }
        };
        (name, Some(user.rates))
    });
    rated("User", "No user is busy at the moment.", rows)
}

fn directories(all: &Overview) -> Markup {
    let rows = all.directories.iter().map(|one| {
        let name = html! {
            @if let Some(path) = &one.path { a href=(Location::at(View::Space, path).href()) { (text(path)) } }
            @else { span.note { "A directory whose path was not found in time" } }
        };
        (name, Some(one.rates))
    });
    rated("Directory", "No directory is busy at the moment.", rows)
}

fn mounts(all: &Overview) -> Markup {
    let rows = all.mounts.iter().map(|one| {
        let machine = Location { machine: Some(one.host.clone()), ..Location::of(View::Machines) };
        let waiting = one.load.unwrap_or_default().waiting;
        let name = html! {
            a href=(machine.href()) { (text(&one.host)) } (stalled(waiting))
            small {
                (text(&one.purpose))
                @if one.load.is_none() { ", no recent report" }
                @if waiting.unsent_bytes > 0 { ", " (show_bytes(waiting.unsent_bytes)) " not yet sent" }
            }
        };
        (name, one.load.map(|load| load.rates))
    });
    rated("Machine", "Nothing is mounted. Run `dfs mount DIR`.", rows)
}

fn locks(waits: &[LockWait]) -> Markup {
    if waits.is_empty() {
        return remark("No process waits for the lock of another mount.");
    }
    let processes = |all: &[(String, u32)]| {
        html! {
            @for (host, pid) in all { p { @if *pid > 0 { "process " (pid) } @else { "a process" } " on " (text(host)) } }
        }
    };
    let rows = waits.iter().map(|one| {
        let more = one.count.saturating_sub(one.waiters.len() as u64);
        vec![
            html! { @if one.path.is_empty() { "A file" } @else { (text(&one.path)) } },
            html! { (processes(&one.waiters)) @if more > 0 { "and " (more) " more" } },
            processes(&one.holders),
        ]
    });
    table(&["File", "Waiting", "Holding the lock"], rows)
}
