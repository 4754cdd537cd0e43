//! Checks the tables for `dfs check`, and applies the fixes.

use super::runs::{Run, Runs};
use crate::sessions::Sessions;
use dfs_host::{task, threads};
use dfs_meta::{
    command::Act,
    fsck::{Fix, with_place},
    reader::Reader,
};
use dfs_proto::{
    error::FsError,
    service::{TablesCheck, TablesCheckRequest},
};
use std::{sync::Arc, time::Duration};

/// Maximum fixes in one command.
const FIXES: usize = 256;
/// The rows that an audit reads for a typical inode: itself twice, its name four times, and its content.
const ROWS_PER_INODE: u64 = 7;
/// Maximum duration of a progress poll.
const HANG: Duration = Duration::from_secs(1);

/// Starts an audit or joins the running one, and returns its progress.
pub(crate) async fn tables(
    sessions: &Arc<Sessions>,
    runs: &Runs,
    wish: TablesCheckRequest,
) -> Result<TablesCheck, FsError> {
    let run = match wish.run {
        Some(number) => runs.get(number).ok_or_else(|| {
            FsError::Invalid(format!("check {number} is over: another one began since"))
        })?,
        None => {
            let totals = sessions.reader.totals()?;
            let of = ROWS_PER_INODE * totals.inodes + totals.blocks;
            let (run, fresh) = runs.begin(of, &sessions.host.clock, wish.repair);
            if fresh {
                task::spawn(carry_out(Arc::clone(sessions), Arc::clone(&run), wish));
            }
            run
        }
    };
    let asked = threads::blocking(move || run.ask(HANG)).await;
    asked.map_err(|error| FsError::Unavailable(error.to_string()))
}

async fn carry_out(sessions: Arc<Sessions>, run: Arc<Run>, wish: TablesCheckRequest) {
    let fixed = check_and_fix(&sessions, &run, wish).await;
    run.end(fixed.map_err(|error| error.to_string()));
}

async fn check_and_fix(
    sessions: &Arc<Sessions>,
    run: &Arc<Run>,
    wish: TablesCheckRequest,
) -> Result<u64, FsError> {
    sessions.checkpoint().await?;
    let (reader, carried) = (sessions.reader.clone(), Arc::clone(run));
    let looking = threads::blocking(move || carried.carry_out(&reader, wish.hurry));
    let fixes: Vec<Fix> = looking
        .await
        .map_err(|error| FsError::Unavailable(error.to_string()))?;
    if !run.decide_repair() {
        return Ok(0);
    }
    let fixes = with_place(fixes, || sessions.ids.inode());
    let mut fixed = 0;
    for part in fixes.chunks(FIXES) {
        fix(sessions, part).await?;
        fixed += part.len() as u64;
    }
    Ok(fixed)
}

/// Recalls the affected leases, then applies the fixes that are still valid.
async fn fix(sessions: &Sessions, part: &[Fix]) -> Result<(), FsError> {
    let touched = |reader: &Reader, part: &[Fix]| {
        let (view, mut touched) = (reader.view_tables(), Vec::new());
        for fix in part {
            touched.extend(fix.touches(&view)?);
        }
        Ok(touched)
    };
    // The recall repeats these reads on the runtime's thread, and must find the rows in memory.
    let copy = part.to_vec();
    sessions.scan(move |reader| touched(reader, &copy)).await?;
    sessions
        .act_under_recall(Act::Fix(part.to_vec()), || touched(&sessions.reader, part))
        .await
}
