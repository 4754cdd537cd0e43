//! `dfs forget`: deletes a path's removed files and old contents from all snapshots.

use super::target::Target;
use crate::{
    args,
    failure::Failure,
    text::{count, print},
};
use dfs_host::{
    progress::{Progress, Unit},
    settings::show_bytes,
};
use dfs_proto::{
    attr::{Attr, FileKind},
    service::Forgotten,
    wire::within,
};
use std::{io::Write, time::Duration};

/// The master scans the whole tree before it replies.
const TIMEOUT: Duration = Duration::from_secs(1800);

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
    let is_foreign = |attr: &Attr| attr.uid != uid && attr.kind != FileKind::Directory;
    if is_limited && target.present.as_ref().is_some_and(is_foreign) {
        return Err(target.not_undone("it belongs to another user; ask that user, or use sudo"));
    }
    let progress = Progress::begin("forgetting", Unit::Time, None);
    let (client, asker) = (target.admin.revised(), target.asker(&subject));
    let forgotten = client
        .forget(within(TIMEOUT), asker, subject, target.below.clone())
        .await;
    drop(progress);
    let Forgotten {
        files,
        bytes,
        foreign,
    } = target.admin.answer(&target.shown, forgotten)?;
    if files + foreign == 0 && target.present.is_none() && !is_repeat {
        let whose = if is_limited { " of yours" } else { "" };
        return Err(target.not_undone(format!(
            "no snapshot has a file{whose} there; `dfs history` lists removed names"
        )));
    }
    let (path, files, bytes) = (&target.shown, count(files, "file"), show_bytes(bytes));
    print(
        out,
        format!("{path}: forgot the past of {files}; up to {bytes} become free"),
    )?;
    match foreign {
        0 if is_limited && target.contents().is_some() => {
            print(out, "files of other users there keep their past")
        }
        0 => Ok(()),
        _ => Err(target.not_undone(format!(
            "the past of {} of other users stays; use sudo to include them",
            count(foreign, "file")
        ))),
    }
}
