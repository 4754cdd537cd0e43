//! `dfs history`: lists the removed names of a directory, or the versions of one name.

use crate::{
    args,
    shared::{
        admin::{ask, if_offered},
        attr,
        failure::Failure,
        snapshots::{self, Target, local},
        text::{Table, count, print, printable, shell_word, user_and_program, verbatim},
    },
};
use dfs_host::{settings::show_bytes, times::utc_exact};
use dfs_proto::{
    attr::FileKind,
    service::{RemovedName, SnapshotEntry, Subject},
};
use serde_json::Value;
use std::{ffi::OsStr, io::Write, os::unix::ffi::OsStrExt};

/// Runs `dfs history`.
pub(crate) async fn run(args: &args::History, out: &mut dyn Write) -> Result<(), Failure> {
    let target = Target::of(&args.master, &args.path).await?;
    let Some(subject) = target.contents().or(target.entry.clone()) else {
        return if args.json { print(out, "[]") } else { Ok(()) };
    };
    let Target { admin, shown, .. } = &target;
    let (inside, versions) = match subject.name {
        None => (removals(&target, &subject).await?, Vec::new()),
        Some(_) => {
            let (asker, subject) = (target.asker(&subject), subject.clone());
            let versions = ask!(admin, shown, history_as(asker, subject, None)).await?;
            (Vec::new(), versions.entries)
        }
    };
    if args.json {
        let inside = inside
            .into_iter()
            .map(|one| (one.remover.clone(), one.into()));
        let all = inside.chain(versions.into_iter().map(|one| (None, one)));
        return print(out, all.map(as_json).collect::<Value>());
    }
    let own = match target.entry.as_ref().filter(|_| !target.is_top) {
        Some(entry) => if_offered(removals(&target, entry).await)?.unwrap_or_default(),
        None => Vec::new(),
    };
    match (&inside[..], &versions[..], &own[..], subject.name) {
        ([], [], [], None) => print(
            out,
            format!("{shown}: no snapshot has a removed name in it"),
        )?,
        ([], [], [], Some(_)) => print(out, format!("{shown}: no snapshot has this name"))?,
        ([], [], ..) => {}
        ([], ..) => print(out, of_versions(&versions).render().trim_end())?,
        _ => print(out, of_removals(&inside).render().trim_end())?,
    }
    // A plain `dfs undo` finds the others.
    let below = |one: &RemovedName| args.path.join(OsStr::from_bytes(one.name.as_bytes()));
    let inside = inside.iter().map(|one| (below(one), one));
    let all = inside.chain(own.iter().map(|one| (args.path.clone(), one)));
    for (path, one) in all.filter(|(_, one)| !one.is_only) {
        let (path, time, exact) = (shell_word(path), local(one.removed), utc_exact(one.removed));
        let command = format!("dfs undo {path} --removed={exact}");
        print(
            out,
            format!("{path} was removed at {time}; `{command}` restores it"),
        )?;
    }
    Ok(())
}

fn of_removals(all: &[RemovedName]) -> Table {
    let mut table = Table::new(&["REMOVED", "SIZE", "BY", "NAME"]);
    for one in all {
        let (size, slash) = match one.attr.kind {
            // Its last snapshot may fall within the `rm -r`, and have only a rest of the names.
            FileKind::Directory => ("-".to_owned(), "/"),
            _ => (show_bytes(one.attr.size), ""),
        };
        let by = one.remover.as_ref();
        let by = by.map_or("-".to_owned(), |(uid, name)| user_and_program(*uid, name));
        let name = printable(one.name.as_bytes()) + slash;
        table.line(vec![local(one.removed), size, by, name]);
    }
    table
}

fn of_versions(all: &[SnapshotEntry]) -> Table {
    let mut table = Table::new(&["SNAPSHOT", "SIZE", "MODIFIED"]);
    for SnapshotEntry { attr, snapshot, .. } in all {
        let size = match attr.kind {
            FileKind::Directory => count(attr.size, "name"),
            _ => show_bytes(attr.size),
        };
        table.line(vec![local(*snapshot), size, local(attr.mtime)]);
    }
    table
}

fn as_json((remover, entry): (Option<(u32, String)>, SnapshotEntry)) -> Value {
    let mut object = attr::as_json(&entry.attr);
    object["name"] = verbatim(entry.name.as_bytes()).into();
    object["snapshot_unix_s"] = entry.snapshot.seconds.into();
    object["removed_unix_s"] = entry.removed.map(|time| time.seconds).into();
    let (uid, program) = remover.unzip();
    object["removed_by_uid"] = uid.into();
    object["removed_by_program"] = program.into();
    object
}

/// All removals of a subject, oldest first.
async fn removals(target: &Target, subject: &Subject) -> Result<Vec<RemovedName>, Failure> {
    let asker = target.asker(subject);
    let mut all = snapshots::removed(&target.admin, (&asker, subject), &target.shown, None)
        .await?
        .all;
    all.sort_by_key(|one| one.removed);
    Ok(all)
}
