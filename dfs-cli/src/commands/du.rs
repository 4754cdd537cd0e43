//! `dfs du`: prints the sums of a tree by subdirectory or by owner.

use crate::{
    args,
    shared::{
        admin::Admin,
        failure::Failure,
        job::{self, Job, Tally},
        text::{self, count, printable, thousands, verbatim},
    },
};
use dfs_host::{
    progress::{Progress, Unit},
    settings::show_bytes,
};
use dfs_proto::{attr::FileKind, id::InodeId, name::Name, service::Usage};
use serde_json::{Value, json};
use std::{cmp::Reverse, io::Write, mem, os::unix::ffi::OsStrExt, path::Path};

impl Tally {
    /// The groups with their names, largest first. `top` names the files outside all subdirectories.
    fn lines(&self, args: &args::Du, top: &[u8]) -> Vec<(u64, Vec<u8>, Usage)> {
        let name = |group: u64| match args.by {
            args::Grouping::Owner => text::user_name(group).into_bytes(),
            args::Grouping::Directory => {
                self.names.get(&group).map_or(top, Name::as_bytes).to_vec()
            }
        };
        let groups = self.groups.iter();
        let mut lines: Vec<_> = groups
            .map(|(group, usage)| (*group, name(*group), *usage))
            .collect();
        lines.sort_by_cached_key(|(_, name, usage)| {
            (Reverse((size(args, usage), usage.files)), name.clone())
        });
        lines
    }
}

/// Runs `dfs du`. A failure at one path does not hide the others.
pub(crate) async fn run(args: &args::Du, out: &mut dyn Write) -> Result<(), Failure> {
    let mut outcome = Ok(());
    for path in &args.paths {
        if let Err(failure) = show(args, path, out).await
            && let Err(earlier) = mem::replace(&mut outcome, Err(failure))
        {
            eprintln!("dfs: {earlier}");
        }
    }
    outcome
}

async fn show(args: &args::Du, typed: &Path, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.master, typed).await?;
    let path = typed.as_os_str().as_bytes();
    let (mut tally, mut top) = (Tally::default(), &b"."[..]);
    if attr.kind == FileKind::Directory {
        tally = walk(args, path, Job::new(admin, place, &args.master), attr.inode).await?;
    } else {
        top = typed.file_name().map_or(path, OsStrExt::as_bytes);
        tally.add(
            attr.uid.into(),
            Usage::of(attr.kind, attr.stored, attr.size),
        );
    }
    tally.unreadable.sort();
    for below in &mut tally.unreadable {
        *below = [path.strip_suffix(b"/").unwrap_or(path), below].concat();
        eprintln!("dfs: {}: this user may not read it", printable(below));
    }
    let lines = tally.lines(args, top);
    match args.json {
        true => text::print(out, as_json(args, path, &tally, &lines))?,
        false => text::print(out, render(args, path, tally.total, &lines))?,
    }
    match tally.unreadable.len() as u64 {
        0 => Ok(()),
        trees => Err(Failure::Declined(format!(
            "the sums leave out {}; root can count all",
            count(trees, "unreadable tree")
        ))),
    }
}

async fn walk(
    args: &args::Du,
    path: &[u8],
    mut job: Job,
    directory: InodeId,
) -> Result<Tally, Failure> {
    let progress = Progress::begin("counting files", Unit::Items, None);
    let observe = |sums: &Tally| {
        progress.at(sums.total.files + sums.total.directories);
        true
    };
    let tree = (directory, args.by == args::Grouping::Owner);
    let sums = job::walk(&mut job, &printable(path), tree, observe).await?;
    drop(progress);
    if sums.lacks_changes {
        eprintln!("dfs: the sums may lack the last changes of a mount; see `dfs mounts --all`");
    }
    Ok(sums)
}

fn size(args: &args::Du, usage: &Usage) -> u64 {
    if args.apparent_size {
        usage.apparent_bytes
    } else {
        usage.bytes
    }
}

fn render(args: &args::Du, path: &[u8], total: Usage, lines: &[(u64, Vec<u8>, Usage)]) -> String {
    let heading = match args.by {
        args::Grouping::Directory => "NAME",
        args::Grouping::Owner => "OWNER",
    };
    let mut table = text::Table::new(&["BYTES", "FILES", "DIRECTORIES", heading]);
    let named = lines
        .iter()
        .map(|(_, name, usage)| (printable(name), *usage));
    let last = match args.paths.len() {
        1 => "(total)".to_owned(),
        _ => format!("(total of {})", printable(path)),
    };
    for (name, usage) in named.chain([(last, total)]) {
        let bytes = show_bytes(size(args, &usage));
        table.line(vec![
            bytes,
            thousands(usage.files),
            thousands(usage.directories),
            name,
        ]);
    }
    table.render().trim_end().to_owned()
}

fn as_json(args: &args::Du, path: &[u8], tally: &Tally, lines: &[(u64, Vec<u8>, Usage)]) -> Value {
    let sums = |usage: &Usage| {
        json!({
            "bytes": usage.bytes,
            "apparent_bytes": usage.apparent_bytes,
            "files": usage.files,
            "directories": usage.directories,
        })
    };
    let entries = lines.iter().map(|(group, name, usage)| {
        let mut entry = sums(usage);
        entry["name"] = verbatim(name).into();
        if args.by == args::Grouping::Owner {
            entry["uid"] = (*group).into();
        }
        entry
    });
    let mut all = sums(&tally.total);
    all["path"] = verbatim(path).into();
    all["entries"] = entries.collect();
    all["unreadable"] = tally.unreadable.iter().map(|path| verbatim(path)).collect();
    all
}
