//! `dfs clone`: copies a tree of one instant, without its data.

use crate::{
    args,
    shared::{
        failure::Failure,
        snapshots::{Instant, Target},
        text::{count, print, printable, shell_word},
        undo::{Work, explain, follow, request},
    },
};
use dfs_host::settings::show_bytes;
use dfs_proto::{
    service::{Subject, UndoNotes, UndoRefusal, UndoScope, UndoState},
    time::Timestamp,
};
use std::{
    ffi::OsStr,
    fs,
    io::Write,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// A time after every snapshot, which stands for the present.
const PRESENT: Timestamp = Timestamp {
    seconds: i64::MAX,
    nanos: 0,
};

/// The new path. As with `cp`, an existing directory receives the source's name.
async fn destination(args: &args::CloneTree) -> Result<(PathBuf, Target), Failure> {
    let (mut path, master) = (args.destination.clone(), &args.master);
    let mut target = Target::anywhere(master, &path).await?;
    if let (Some(_), Some(name)) = (target.contents(), args.source.file_name()) {
        path.push(name);
        target = Target::anywhere(master, &path).await?;
    }
    match (&target.present, target.below.is_empty()) {
        (Some(_), _) => Err(target.not_undone("it exists; name a new path")),
        (None, false) => Err(target.not_undone("its directory does not exist; make it first")),
        (None, true) => Ok((path, target)),
    }
}

fn list_omitted(
    notes: &UndoNotes,
    (source, hidden): (&Target, &[u8]),
    out: &mut dyn Write,
) -> Result<(), Failure> {
    for (listed, why) in [
        (&notes.withheld, "you may not read it"),
        (&notes.missing, "the snapshot lacks its content"),
    ] {
        for path in &listed.paths {
            let inside = path.strip_prefix(hidden).unwrap_or(path);
            print(
                out,
                format!(
                    "  left out {}{}: {why}",
                    source.shown.trim_end_matches('/'),
                    printable(inside)
                ),
            )?;
        }
    }
    Ok(())
}

/// Removes the remains of a failed clone. Returns advice if they stay.
async fn discard(args: &args::CloneTree, rest: &Path) -> String {
    let is_gone = if args.master.master.is_empty() {
        fs::remove_dir_all(rest).is_ok() || fs::remove_file(rest).is_ok()
    } else {
        let removal = args::Rm {
            master: args::Master {
                master: args.master.master.clone(),
                ..args.master
            },
            options: args::RemoveOptions {
                recursive: true,
                force: true,
            },
            path: vec![rest.to_owned()],
        };
        crate::shared::transfer::rm(&removal).await.is_ok()
    };
    if is_gone {
        String::new()
    } else {
        format!(". Remove {}, if it exists", shell_word(rest))
    }
}

/// Runs `dfs clone`.
pub(crate) async fn run(args: &args::CloneTree, out: &mut dyn Write) -> Result<(), Failure> {
    let at = args.at.as_deref().map(Instant::parse).transpose()?;
    let (mut source, (path, target)) = (
        Target::of(&args.master, &args.source).await?,
        destination(args).await?,
    );
    if source.root().await? != target.root().await? {
        return Err(target.not_undone("it is in another file system than the source; use cp"));
    }
    let (Some(subject), Some(Subject { directory, name })) =
        (source.entry.clone(), target.entry.clone())
    else {
        return Err(source.not_undone("the root cannot be copied; name a directory below it"));
    };
    let time = match (&at, &source.present) {
        (Some(at), _) => at.time(&source.admin).await?,
        (None, Some(_)) => PRESENT,
        (None, None) => {
            return Err(source.not_undone("it does not exist; for an earlier state, add --at"));
        }
    };
    source.include(&target).await?;
    let request = request(subject, name, UndoScope::At(time));
    let relayed = source
        .admin
        .relayed
        .as_ref()
        .map(|_| request.token << 32 | u64::from(nix::unistd::geteuid().as_raw()));
    let hidden = dfs_proto::service::UndoRequest {
        token: relayed.unwrap_or(request.token),
        ..request.clone()
    }
    .hidden_name();
    let answer = follow(
        &mut source,
        (&args.master, &args.source),
        request,
        Work::Clone(directory, &target),
    )
    .await?;
    let report = match answer.state {
        UndoState::Refused(UndoRefusal::NameInUse) => {
            return Err(target.not_undone("it exists; name a new path"));
        }
        UndoState::Refused(UndoRefusal::NotOwner) => {
            return Err(source.not_undone("you may not read it, or not write the destination"));
        }
        UndoState::Refused(refusal) => return Err(source.not_undone(explain(&source, refusal))),
        UndoState::Running(report) | UndoState::Ended(report) => report,
        UndoState::Waiting => unreachable!("the caller waits for the end"),
    };
    if let Some(why) = report.failure {
        let rest = path.with_file_name(OsStr::from_bytes(hidden.as_bytes()));
        let advice = discard(args, &rest).await;
        return Err(target.not_undone(format!("no clone was made: {why}{advice}")));
    }
    let (files, bytes) = (count(report.files, "file"), show_bytes(report.bytes));
    let (from, to) = (&source.shown, &target.shown);
    print(out, format!("{to}: cloned {files} ({bytes}) from {from}"))?;
    list_omitted(&answer.notes, (&source, hidden.as_bytes()), out)?;
    match report.foreign + report.lost + report.skipped {
        0 => Ok(()),
        names => Err(target.not_undone(format!("the clone leaves out {}", count(names, "name")))),
    }
}
