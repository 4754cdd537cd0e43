//! The history: which snapshots and backups exist, what was removed from a directory, and how does it return?

use crate::{
    location::Location,
    parts::{badge, command, long_table, remark, section, table, text},
    scene::{Private, Removed, Scene},
};
use dfs_host::{
    report::{Health, count, moment, shell_word, snapshot_time, span},
    settings::show_bytes,
    times::utc_exact,
};
use dfs_proto::{
    attr::FileKind,
    name::NAME_BYTES_MAX,
    service::{Offsite, RemovedName, Retention},
    time::Timestamp,
};
use maud::{Markup, html};
use std::{cmp::Reverse, collections::BTreeMap, ffi::OsStr, os::unix::ffi::OsStrExt};

/// The rows before a table's fold, and in all.
const ROWS_SHOWN: usize = 8;
const ROWS_MAX: usize = 200;
/// The examples in a row of many names.
const NAMES_SHOWN: usize = 3;

pub(crate) fn history(scene: &Scene<'_>) -> Markup {
    html! {
        h1 { "History" }
        (section("removed", "Removed files", html! {
            @match scene.private.map(|private| (private, &private.removed)) {
                Some((private, Some(found))) => {
                    div.title {
                        (scene.trail())
                        form action="./history" { input name="path" aria-label="Path of a directory" placeholder="/path/of/a/directory"; button { "Open" } }
                    }
                    @match found { Ok(found) => (removed(scene, private, found)), Err(why) => p.card.note { (why) } }
                }
                _ => (scene.withheld("the removed files")),
            }
        }))
        (section("backups", "Backups", backups(scene)))
        (section("snapshots", "Snapshots", snapshots(scene)))
    }
}

/// The cells of one removal.
fn row(
    scene: &Scene<'_>,
    private: &Private<'_>,
    what: Markup,
    one: &RemovedName,
    undo: String,
) -> Vec<Markup> {
    vec![
        what,
        scene.ago(one.removed),
        html! {
            @if let Some((uid, program)) = &one.remover { (text((private.user_name)((*uid).into()))) " (" (text(program)) ")" }
            @else { span.note { "not recorded" } }
        },
        command(&undo),
    ]
}

fn describe(name: &[u8], one: &RemovedName) -> Markup {
    let is_directory = one.attr.kind == FileKind::Directory;
    html! { (text(name)) small { @if is_directory { "directory" } @else { (show_bytes(one.attr.size)) } } }
}

/// The undo of a removal at a path. It names the time unless the path alone selects that removal.
fn undo(private: &Private<'_>, path: &Location, one: &RemovedName, is_only: bool) -> String {
    let plain = (private.undo)(&path.path());
    match is_only {
        true => plain,
        false => format!("{plain} --removed={}", utc_exact(one.removed)),
    }
}

/// The removals of one row.
struct Group<'a> {
    names: Vec<&'a RemovedName>,
    /// Whether the names were used again. An undo in the directory knows only the last loss of each free name.
    is_covered: bool,
}

/// The removals in a directory, newest first. The many names of one command share a row.
fn grouped(found: &Removed, is_root: bool) -> Vec<Group<'_>> {
    let (mut commands, mut rows, mut previous) = (BTreeMap::<_, Vec<_>>::new(), Vec::new(), None);
    let alone = |one| Group {
        names: vec![one],
        is_covered: false,
    };
    for one in found.inside.iter().flat_map(|page| &page.all) {
        let is_covered =
            previous.replace(&one.name) == Some(&one.name) || found.names.contains(&one.name);
        // The root has no parent that could take a copy.
        match one.command.filter(|_| !(is_covered && is_root)) {
            Some(command) => commands.entry((command, is_covered)).or_default().push(one),
            None => rows.push(alone(one)),
        }
    }
    for ((_, is_covered), names) in commands {
        match names.len() > ROWS_SHOWN {
            true => rows.push(Group { names, is_covered }),
            false => rows.extend(names.into_iter().map(alone)),
        }
    }
    rows.sort_by_key(|group| Reverse(group.names[0].removed));
    rows
}

/// The description of a row in the present directory, and its command.
fn undo_of(private: &Private<'_>, here: &Location, group: &Group<'_>) -> (Markup, String) {
    let (names, first) = (&group.names, group.names[0]);
    if let [one] = names[..] {
        let name = one.name.as_bytes();
        return (
            describe(name, one),
            undo(private, &here.below(name), one, one.is_only),
        );
    }
    let what = html! {
        (count(names.len() as u64, "name"))
        small { @for one in &names[..NAMES_SHOWN] { (text(one.name.as_bytes())) ", " } "…" }
    };
    let before = names.iter().map(|one| one.snapshot).min();
    match before.filter(|_| group.is_covered) {
        Some(before) => (
            what,
            format!(
                "{} --at={}",
                (private.undo)(&here.path()),
                utc_exact(before)
            ),
        ),
        None => (what, undo(private, here, first, false)),
    }
}

fn removed(scene: &Scene<'_>, private: &Private<'_>, found: &Removed) -> Markup {
    let here = scene.location;
    let groups = grouped(found, here.names.is_empty());
    let inside = groups.iter().take(ROWS_MAX).map(|group| {
        let (what, undo) = undo_of(private, here, group);
        row(scene, private, what, group.names[0], undo)
    });
    let path = here.above(found.own_depth);
    let own = found.own.iter().take(ROWS_MAX);
    let own = own.map(|one| {
        row(
            scene,
            private,
            describe(&path.path(), one),
            one,
            undo(private, &path, one, one.is_only),
        )
    });
    let is_partial = groups.len() > ROWS_MAX
        || found
            .inside
            .as_ref()
            .is_some_and(|page| page.next.is_some());
    let headings = |first| [first, "Removed", "By", "*To bring it back"];
    html! {
        ul.folders aria-label="Subdirectories" {
            @for name in &found.subdirectories { li { a href=(here.below(name.as_bytes()).href()) { (text(name.as_bytes())) "/" } } }
            @if found.has_more_subdirectories { li.note { "and more: type a path above" } }
        }
        div { @if !found.own.is_empty() { (long_table(&headings("Removed path"), ROWS_SHOWN, own)) } }
        div {
            @if !groups.is_empty() { (long_table(&headings("Name"), ROWS_SHOWN, inside)) }
            @else if found.own.is_empty() && !is_partial {
                (remark(match (&found.inside, found.exists) {
                    (Some(_), _) => "No snapshot has a file that was removed from this directory.",
                    (None, true) => "No snapshot has a removed file of this name.",
                    (None, false) => "Nothing has this path, and no snapshot has a removed file there. A path begins at the top of the file system, and omits the mount point.",
                }))
            }
        }
        p.note { @if is_partial { "This list is incomplete. " code { "dfs history" } " prints all removed names." } }
    }
}

/// The time of the newest complete backup of the masters.
pub(super) fn last_backup(scene: &Scene<'_>) -> Option<Timestamp> {
    let recent = scene.facts.backup.filter(|backup| backup.is_complete);
    recent
        .map(|backup| backup.at)
        .max(scene.condition.fleet.backed_up)
}

fn backups(scene: &Scene<'_>) -> Markup {
    html! {
        div.halves {
            div.card {
                h3 { "Off-site backup of the files" }
                @if let Some(state) = &scene.condition.offsite { (offsite(scene, state)) }
                @else { p { "None is set up. Snapshots do not survive the loss of the cluster." } p.action { (command("dfs offsite --help")) } }
            }
            div.card {
                h3 { "Backup of the metadata" }
                @if let Some(at) = last_backup(scene) { p { "The last one is from " (moment(at)) " UTC, " (scene.ago(at)) "." } }
                @else { p { "The masters know of no recent one." } }
                @if scene.facts.backup.is_some_and(|backup| backup.given_up.is_some()) {
                    p { (badge(Health::Weakened, "incomplete")) " A full disk has freed data that it refers to. Make a new one." }
                }
                p.note { "It has the names of the files and the places of their data, but not the data." }
                p.action { (command("dfs backup --help")) }
            }
        }
    }
}

fn offsite(scene: &Scene<'_>, state: &Offsite) -> Markup {
    html! {
        @if let Some(backup) = state.complete {
            p { "The last complete one has the state of " (moment(backup.at)) " UTC, " (scene.ago(backup.at)) ": " (show_bytes(backup.bytes)) " in " (count(backup.files, "file")) "." }
        } @else { p { "No backup is complete yet." } }
        @if let Some((host, why)) = &state.failure { p { (badge(Health::Weakened, "last run failed")) " On " (text(host)) ": " (text(why)) } }
        @if let Some(run) = &state.run {
            p { "A backup is running on " (text(&run.host)) @if let Some(progress) = &scene.facts.offsite_progress { ", and has read " (show_bytes(progress.bytes)) } "." }
        }
        p.note {
            "A backup is due every " (span(state.plan.every.as_secs().saturating_mul(1000))) "."
            @if let Some((at, is_intact)) = state.checked { " The repository was found " @if is_intact { "intact " } @else { "damaged " } (scene.ago(at)) "." }
        }
        p.action { (command("sudo dfs offsite list")) }
    }
}

fn snapshots(scene: &Scene<'_>) -> Markup {
    let Some(all) = &scene.facts.snapshots else {
        return scene.withheld("the snapshots");
    };
    let found = scene
        .private
        .and_then(|private| Some((private, private.removed.as_ref()?.as_ref().ok()?)));
    // The root has no parent that could take a copy.
    let copied = found.zip(scene.location.names.last());
    let has_path = |at: Timestamp| {
        copied.is_none_or(|((_, found), _)| {
            found.first_snapshot.is_some_and(|first| first <= at)
                || found.earlier_snapshots.contains(&at)
        })
    };
    let copy = |at: &[u8]| match copied {
        Some(((private, _), name)) => {
            // Each snapshot's copy has a name of its own.
            let mut copy = [name, &b"."[..], at].concat();
            copy.drain(..copy.len().saturating_sub(NAME_BYTES_MAX));
            let [at, copy] = [at, &copy].map(|word| shell_word(OsStr::from_bytes(word)));
            let undo = (private.undo)(&scene.location.path());
            command(&format!("{undo} --at={at} --as={copy}"))
        }
        None => {
            html! { code { ".snapshot/" (text(at)) @for name in &scene.location.names { "/" (text(name)) } } }
        }
    };
    let way = copied.map_or(
        "*Where to find it in a mount's root",
        |_| "*To get a copy of this path",
    );
    let named = scene.condition.named.all.iter().rev();
    let named = Vec::from_iter(named.filter(|one| has_path(one.time)).map(|one| {
        // People choose these names, so a page without a login omits them.
        let name = scene.private.map_or(&b"NAME"[..], |_| one.name.as_bytes());
        vec![
            html! { (text(name)) small { "holds " (show_bytes(one.bytes)) } },
            scene.ago(one.named),
            copy(name),
        ]
    }));
    let mut times = Vec::from_iter(all.times.iter().rev().filter(|at| has_path(**at)));
    // A time selects the last snapshot of its second.
    times.dedup_by_key(|at| at.seconds);
    let timed = times.iter().take(ROWS_MAX).map(|&at| {
        vec![
            html! { (moment(*at)) " UTC" },
            scene.ago(*at),
            copy(snapshot_time(*at).as_bytes()),
        ]
    });
    let Retention {
        minutes,
        hours,
        days,
    } = all.retention;
    html! {
        p.summary {
            @if all.retention == Retention::NONE { "Automatic snapshots are off. " }
            @else { "dfs takes a snapshot in each minute with changes. It retains the last " (minutes) ", and one for each of " (count(hours.into(), "hour")) " and " (count(days.into(), "day")) ". " }
            @if let Some(oldest) = all.times.first() { "It has " (count(all.times.len() as u64, "snapshot")) " now, the oldest from " (scene.ago(*oldest)) "." }
        }
        div id="named" { @if !named.is_empty() { (table(&["Named snapshot", "Taken", way], named)) } }
        div { @if !times.is_empty() { (long_table(&["Snapshot", "Taken", way], ROWS_SHOWN / 2, timed)) } }
    }
}
