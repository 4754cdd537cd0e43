//! The history: which snapshots and backups exist, what was removed from a directory, and how does it return?

use crate::{
    parts::{badge, command, long_table, remark, section, table, text},
    scene::{Private, Removed, Scene},
};
use dfs_host::{
    report::{Health, count, moment, shell_word, snapshot_time, span, thousands},
    settings::show_bytes,
};
use dfs_proto::{
    attr::FileKind,
    service::{Offsite, Retention},
    time::Timestamp,
};
use maud::{Markup, html};
use std::{cmp::Reverse, ffi::OsStr, os::unix::ffi::OsStrExt};

/// The rows before a table's fold, and in all.
const ROWS_SHOWN: usize = 8;
const ROWS_MAX: usize = 200;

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

fn removed(scene: &Scene<'_>, private: &Private<'_>, found: &Removed) -> Markup {
    let mut entries = Vec::from_iter(&found.entries);
    entries.sort_by_key(|entry| Reverse(entry.removed));
    let rows = entries.iter().take(ROWS_MAX).map(|entry| {
        let (name, is_directory) = (entry.name.as_bytes(), entry.attr.kind == FileKind::Directory);
        vec![
            html! { (text(name)) small { @if is_directory { "directory" } @else { (show_bytes(entry.attr.size)) } } },
            html! { @if let Some(at) = entry.removed { (scene.ago(at)) } },
            html! {
                @if let Some((uid, program)) = &entry.remover { (text((private.user_name)((*uid).into()))) " (" (text(program)) ")" }
                @else { span.note { "not recorded" } }
            },
            command(&(private.undo)(&scene.location.below(name).path())),
        ]
    });
    html! {
        ul.folders aria-label="Subdirectories" {
            @for name in &found.subdirectories { li { a href=(scene.location.below(name.as_bytes()).href()) { (text(name.as_bytes())) "/" } } }
            @if found.has_more_subdirectories { li.note { "and more: type a path above" } }
        }
        @if entries.is_empty() && !found.is_partial { (remark("No snapshot has a file that was removed from this directory.")) }
        @else { (long_table(&["Name", "Removed", "By", "*To bring it back"], ROWS_SHOWN, rows)) }
        p.note {
            @if found.is_partial || entries.len() > ROWS_MAX { "This list is incomplete. " code { "dfs history" } " prints all removed names." }
        }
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
    let private = (scene.private).filter(|private| matches!(private.removed, Some(Ok(_))));
    // The root has no parent that could take a copy.
    let copy = |at: &[u8]| match private.zip(scene.location.names.last()) {
        Some((private, name)) => {
            let (at, copy) = (
                shell_word(OsStr::from_bytes(at)),
                shell_word(OsStr::from_bytes(&[name, &b".restored"[..]].concat())),
            );
            command(&format!(
                "{} --at={at} --as={copy}",
                (private.undo)(&scene.location.path())
            ))
        }
        None => {
            html! { code { ".snapshot/" (text(at)) @for name in &scene.location.names { "/" (text(name)) } } }
        }
    };
    let way = if scene.location.names.is_empty() || private.is_none() {
        "*Where to find it in a mount's root"
    } else {
        "*To get a copy of this directory"
    };
    let named = scene.condition.named.all.iter().rev().map(|one| {
        // People choose these names, so a page without a login omits them.
        let name = scene.private.map_or(&b"NAME"[..], |_| one.name.as_bytes());
        vec![
            html! { (text(name)) small { "holds " (show_bytes(one.bytes)) } },
            scene.ago(one.named),
            copy(name),
        ]
    });
    let timed = all.times.iter().rev().take(ROWS_MAX).map(|at| {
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
            @if let Some(oldest) = all.times.first() { "There are " (thousands(all.times.len() as u64)) ", the oldest from " (scene.ago(*oldest)) "." }
        }
        div id="named" { @if named.len() > 0 { (table(&["Named snapshot", "Taken", way], named)) } }
        div { @if !all.times.is_empty() { (long_table(&["Snapshot", "Taken", way], ROWS_SHOWN / 2, timed)) } }
    }
}
