//! `dfs forget`: deletes a path's removed files and old contents from all snapshots.

use crate::{
    args,
    shared::{
        admin::ask_patiently,
        failure::Failure,
        snapshots::Target,
        text::{count, print, printable},
    },
};
use dfs_host::{
    progress::{Progress, Unit},
    settings::show_bytes,
};
use dfs_proto::{
    attr::{Attr, FileKind},
    service::{Erased, Erasing, Forgotten, Subject},
};
use std::{
    hash::{BuildHasher, RandomState},
    io::Write,
};

async fn erase(target: &Target, subject: Subject) -> Result<Erased, Failure> {
    let progress = Progress::begin("forgetting files", Unit::Items, None);
    let token = RandomState::new().hash_one(std::process::id());
    loop {
        let (asker, subject, below) = (
            target.asker(&subject),
            subject.clone(),
            target.below.clone(),
        );
        let state = ask_patiently!(
            target.admin,
            &target.shown,
            poll_erase(asker, subject, below, token)
        );
        match state.await? {
            Erasing::Running(files) => progress.at(files),
            Erasing::Done(erased) => return Ok(erased),
        }
    }
}

/// Runs `dfs forget`. Before a repeat, an interrupted run may have done all the work.
pub(crate) async fn run(
    args: &args::Named,
    is_repeat: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let target = Target::anywhere(&args.master, &args.path).await?;
    let Some(subject) = target.entry.clone().or(target.contents()) else {
        return Ok(());
    };
    let uid = target.asker(&subject).user.uid;
    let is_limited = target.admin.relayed.is_some() && uid != 0;
    let may_be_squashed = uid == 0 && !crate::shared::admin::is_administrator();
    let is_foreign = |attr: &Attr| attr.uid != uid && attr.kind != FileKind::Directory;
    if is_limited && target.present.as_ref().is_some_and(is_foreign) {
        return Err(target.not_undone("it belongs to another user; ask that user, or use sudo"));
    }
    let erased = erase(&target, subject).await?;
    let (spared, has_offsite) = (erased.spared, erased.has_offsite);
    let Forgotten { files, foreign, .. } = erased.forgotten;
    if files + foreign + spared == 0 && target.present.is_none() && !is_repeat {
        let whose = if is_limited || may_be_squashed {
            " of yours"
        } else {
            ""
        };
        return Err(target.not_undone(format!(
            "no snapshot has a file{whose} there; `dfs history` lists removed names"
        )));
    }
    report(&target, &erased, out).await?;
    match foreign {
        _ if spared > 0 && has_offsite => Err(target.not_undone(format!(
            "the past of {} stays, because a running backup or a named snapshot has it; repeat this with sudo when `dfs status` shows no running backup",
            count(spared, "file")
        ))),
        _ if spared > 0 => Err(target.not_undone(format!(
            "the past of {} stays, because a named snapshot has it; an administrator's `sudo dfs forget` includes those",
            count(spared, "file")
        ))),
        0 if is_limited && target.contents().is_some() => {
            print(out, "files of other users there keep their past")
        }
        0 if may_be_squashed && target.contents().is_some() => print(
            out,
            "if this client squashes root, files of other users keep their past; a master's machine can forget those",
        ),
        0 => Ok(()),
        _ => Err(target.not_undone(format!(
            "the past of {} of other users stays; use sudo to include them",
            count(foreign, "file")
        ))),
    }
}

/// Prints what is gone, and what else that affects.
async fn report(target: &Target, erased: &Erased, out: &mut dyn Write) -> Result<(), Failure> {
    let (forgotten, changed) = (&erased.forgotten, &erased.changed);
    let (path, files, bytes) = (
        &target.shown,
        count(forgotten.files, "file"),
        show_bytes(forgotten.bytes),
    );
    print(
        out,
        format!("{path}: forgot the past of {files}; up to {bytes} become free"),
    )?;
    if forgotten.bytes > 0 && has_stripes(target).await {
        print(
            out,
            "Cold data frees less: it is compressed, and a block shrinks only once a sixteenth of it is gone.",
        )?;
    }
    if !changed.is_empty() {
        let names =
            Vec::from_iter(changed.iter().map(|name| printable(name.as_bytes()))).join(", ");
        print(out, format!("this has changed the named snapshots {names}"))?;
    }
    if erased.has_offsite {
        print(
            out,
            "off-site backups still have it; `restic rewrite --forget --exclude /files/PATH` and `restic prune` erase it there",
        )?;
    }
    Ok(())
}

/// Whether some data is known to be coded.
async fn has_stripes(target: &Target) -> bool {
    let cold = target
        .admin
        .condition(false)
        .await
        .ok()
        .and_then(|all| all.cold);
    cold.is_some_and(|cold| !cold.shapes.is_empty())
}
