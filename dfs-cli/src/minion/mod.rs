//! `dfs minion`: lists, drains and removes minions.

use crate::{
    admin::Admin,
    args,
    failure::{Failure, machine},
    status::{failed_disks, is_drained, minions},
    text::count,
};
use dfs_proto::id::MinionId;
use std::{io::Write, time::Duration};
use tokio::time::sleep;

/// Interval between polls of a drain's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `dfs minion`.
pub(crate) async fn run(args: &args::Minion, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Minion::List(args) => list(args, out).await,
        args::Minion::Drain(args) => drain(args, out).await,
        args::Minion::Undrain(args) => undrain(args, out).await,
        args::Minion::Remove(args) => remove(args, out).await,
    }
}

async fn list(args: &args::MinionList, out: &mut dyn Write) -> Result<(), Failure> {
    let status = Admin::of(&args.master).await?.status().await?;
    let page = [minions(&status), failed_disks(&status)].concat();
    out.write_all(page.as_bytes()).map_err(machine("print"))
}

async fn drain(args: &args::MinionDrain, out: &mut dyn Write) -> Result<(), Failure> {
    let minion = MinionId(args.one.minion);
    Admin::of(&args.one.master)
        .await?
        .drain(minion, true)
        .await?;
    let mut say = |what: &str| {
        let said = writeln!(out, "minion {minion}: {what}").and_then(|()| out.flush());
        said.map_err(machine("print"))
    };
    if !args.wait {
        return say(
            "gets no more blocks, and its replicas move to other minions; `dfs minion list` \
             shows when it is drained",
        );
    }
    let mut printed = None;
    loop {
        // Reconnect for each poll, because the master may have been replaced.
        let status = Admin::of(&args.one.master).await?.status().await?;
        let found = status.minions.iter().find(|one| one.minion == minion);
        let Some(one) = found.filter(|one| one.drains) else {
            return Err(Failure::NotDrained(minion));
        };
        if is_drained(one, &status) {
            return say("drained: it may be stopped, and removed");
        }
        let left = status.surveyed.then_some(one.replicas);
        if let Some(left) = left.filter(|left| printed != Some(*left)) {
            say(&format!("{} left", count(left, "replica")))?;
            printed = Some(left);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn undrain(args: &args::MinionNamed, out: &mut dyn Write) -> Result<(), Failure> {
    let minion = MinionId(args.minion);
    Admin::of(&args.master).await?.drain(minion, false).await?;
    writeln!(out, "minion {minion}: is no longer draining").map_err(machine("print"))
}

async fn remove(args: &args::MinionRemove, out: &mut dyn Write) -> Result<(), Failure> {
    let minion = MinionId(args.one.minion);
    let admin = Admin::of(&args.one.master).await?;
    admin.remove_minion(minion, args.lose_blocks).await?;
    writeln!(out, "minion {minion}: removed").map_err(machine("print"))
}
