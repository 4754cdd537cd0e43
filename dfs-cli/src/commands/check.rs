//! `dfs check`: an online fsck that verifies the master's tables and every replica, finds stray
//! replicas, and repairs faults.

mod asker;
mod blocks;
mod judge;
mod losses;
mod minions;
mod repair;
mod report;
mod tables;

use crate::{
    args,
    shared::{
        admin::ask_patiently,
        failure::{Failure, machine},
        text::printable,
    },
};
use asker::Asker;
use blocks::{Blocks, Tally};
use dfs_host::progress::{Progress, Unit};
use dfs_proto::{id::InodeId, service::INODES_PER_QUESTION_MAX};
use judge::{Fault, Paths};
use minions::Minions;
use report::Report;
use std::{collections::BTreeSet, io::Write};

/// Maximum number of files whose paths are resolved. Each request scans the whole namespace.
const PATHS_MAX: usize = 4096;

/// Runs `dfs check`.
pub(crate) async fn run(args: &args::Check, out: &mut dyn Write) -> Result<(), Failure> {
    let report = check(args)
        .await
        .map_err(|why| Failure::Unchecked(Box::new(why)))?;
    let text = match args.json {
        true => report.json(),
        false => report.text(),
    };
    out.write_all(text.as_bytes()).map_err(machine("print"))?;
    match report.code() {
        0 => Ok(()),
        code => Err(Failure::Found {
            said: report.sentence(),
            code,
        }),
    }
}

async fn check(args: &args::Check) -> Result<Report, Failure> {
    let mut asker = Asker::reach(&args.master).await?;
    let status = asker.ask(async |admin| admin.status().await).await?;
    let tables = tables::check(&mut asker, args.repair, args.hurry).await?;
    let minions = Minions::of(&args.master, &status, args.hurry);
    let mut blocks = Blocks {
        minions: &minions,
        read: !args.quick,
        tally: Tally::default(),
        doubtful: BTreeSet::new(),
    };
    let mut found = blocks.check(&mut asker, status.blocks).await?;
    let mut losses = losses::fetch(&mut asker, &blocks.doubtful).await?;
    // Like the status, the check only notes a loss that concerns no present file.
    let past = losses.only_past();
    found.retain(|fault| !losses::is_among(&past, fault.block));
    let hopeless = losses.hopeless();
    let (mut left, curable): (Vec<_>, Vec<_>) = (found.iter().cloned())
        .partition(|fault| !args.repair || losses::is_among(&hopeless, fault.block));
    if !curable.is_empty() {
        left.extend(repair::repair(&blocks, &mut asker, &curable).await?);
        losses = losses::fetch(&mut asker, &blocks.doubtful).await?;
    }
    // Faults are reported even if their paths cannot be resolved.
    let paths = paths(&asker, found.iter().chain(&left)).await;
    Ok(Report {
        tables,
        tally: blocks.tally,
        found,
        left,
        paths,
        losses,
        silent: minions.silent(),
        read: !args.quick,
    })
}

/// Resolves the paths of the affected files.
async fn paths(asker: &Asker<'_>, faults: impl Iterator<Item = &Fault>) -> Paths {
    let inodes: BTreeSet<InodeId> = faults.flat_map(|fault| fault.inodes.clone()).collect();
    let inodes: Vec<InodeId> = inodes.into_iter().take(PATHS_MAX).collect();
    let mut paths = Paths::new();
    for part in inodes.chunks(INODES_PER_QUESTION_MAX as usize) {
        let (admin, part) = (&asker.admin, part.to_vec());
        let _progress = Progress::begin("searching the paths of files", Unit::Time, None);
        let call = ask_patiently!(admin, "the paths", paths_of(part));
        let Ok(found) = call.await else { break };
        paths.extend(found.iter().map(|(inode, path)| (*inode, printable(path))));
    }
    paths
}
