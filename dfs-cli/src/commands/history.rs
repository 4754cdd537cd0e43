//! `dfs history`: lists the removed names of a directory, or the versions of one name.

use crate::{
    args,
    shared::{
        admin::ask,
        attr,
        failure::Failure,
        snapshots::{Target, local},
        text::{Table, count, print, printable, user_and_program, verbatim},
    },
};
use dfs_host::settings::show_bytes;
use dfs_proto::{
    attr::FileKind,
    service::{SnapshotEntry, Subject},
};
use serde_json::Value;
use std::io::Write;

/// Runs `dfs history`.
pub(crate) async fn run(args: &args::History, out: &mut dyn Write) -> Result<(), Failure> {
    let target = Target::of(&args.master, &args.path).await?;
    let Some(subject) = target.contents().or(target.entry.clone()) else {
        return if args.json { print(out, "[]") } else { Ok(()) };
    };
    let mut entries = all(&target, &subject).await?;
    entries.sort_by_key(|entry| entry.removed);
    if args.json {
        return print(out, entries.iter().map(as_json).collect::<Value>());
    }
    let (mut table, none) = match subject.name {
        None => (
            Table::new(&["REMOVED", "SIZE", "BY", "NAME"]),
            "a removed name in it",
        ),
        Some(_) => (Table::new(&["SNAPSHOT", "SIZE", "MODIFIED"]), "this name"),
    };
    if entries.is_empty() {
        return print(out, format!("{}: no snapshot has {none}", target.shown));
    }
    for SnapshotEntry {
        name,
        attr,
        snapshot,
        removed,
        remover,
    } in entries
    {
        let (size, slash) = match attr.kind {
            // Its last snapshot may fall within the `rm -r`, and have only a rest of the names.
            FileKind::Directory if removed.is_some() => ("-".to_owned(), "/"),
            FileKind::Directory => (count(attr.size, "name"), "/"),
            _ => (show_bytes(attr.size), ""),
        };
        let by = remover.map_or("-".to_owned(), |(uid, name)| user_and_program(uid, &name));
        table.line(match removed {
            Some(time) => vec![local(time), size, by, printable(name.as_bytes()) + slash],
            None => vec![local(snapshot), size, local(attr.mtime)],
        });
    }
    print(out, table.render().trim_end())
}

fn as_json(entry: &SnapshotEntry) -> Value {
    let mut object = attr::as_json(&entry.attr);
    object["name"] = verbatim(entry.name.as_bytes()).into();
    object["snapshot_unix_s"] = entry.snapshot.seconds.into();
    object["removed_unix_s"] = entry.removed.map(|time| time.seconds).into();
    let (uid, program) = entry.remover.clone().unzip();
    object["removed_by_uid"] = uid.into();
    object["removed_by_program"] = program.into();
    object
}

async fn all(
    target @ Target { admin, shown, .. }: &Target,
    subject: &Subject,
) -> Result<Vec<SnapshotEntry>, Failure> {
    let (mut entries, mut after) = (Vec::new(), None);
    loop {
        let asker = target.asker(subject);
        let (mut page, removers) = match subject.name {
            None => ask!(admin, shown, removals(asker, subject.clone(), after)).await?,
            Some(_) => (
                ask!(admin, shown, history_as(asker, subject.clone(), after)).await?,
                Vec::new(),
            ),
        };
        for (entry, remover) in page.entries.iter_mut().zip(removers) {
            entry.remover = remover;
        }
        entries.extend(page.entries);
        after = page.next;
        if after.is_none() {
            return Ok(entries);
        }
    }
}
