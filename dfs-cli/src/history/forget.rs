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
use dfs_proto::wire::within;
use std::{io::Write, time::Duration};

/// The master scans the whole tree before it replies.
const TIMEOUT: Duration = Duration::from_secs(1800);

/// Runs `dfs forget`.
pub(crate) async fn run(args: &args::Named, out: &mut dyn Write) -> Result<(), Failure> {
    let target = Target::of(&args.master, &args.path).await?;
    let Some(subject) = target.entry.clone().or(target.contents()) else {
        return Ok(());
    };
    let progress = Progress::begin("forgetting", Unit::Time, None);
    let forgotten = target.admin.client.forget(within(TIMEOUT), subject).await;
    drop(progress);
    let (files, bytes) = target.admin.answer(&target.shown, forgotten)?;
    if files == 0 && target.present.is_none() {
        return Err(
            target.not_undone("no snapshot has a file there; `dfs history` lists removed names")
        );
    }
    let (path, files, bytes) = (&target.shown, count(files, "file"), show_bytes(bytes));
    print(
        out,
        format!("{path}: forgot the past of {files}; up to {bytes} become free"),
    )
}
