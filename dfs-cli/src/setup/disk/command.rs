//! Dispatches `dfs disk`.

use super::{add::add, drain, list::list, local::Local, remove::remove};
use crate::{
    args::{self, Disk},
    failure::Failure,
};
use std::io::Write;

/// Runs `dfs disk`.
pub(crate) async fn run(args: &Disk, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        Disk::List(args) => list(args, out).await,
        Disk::Add(args::DiskAdd {
            disk,
            replace,
            fast,
            slow,
        }) => {
            let (mut local, dir) = Local::with(disk)?;
            let old = replace.as_ref().map(|old| local.resolve(old)).transpose()?;
            let old = old.filter(|old| *old != dir);
            old.iter().try_for_each(|old| local.require(old))?;
            let class = fast.then_some("fast").or(slow.then_some("slow"));
            add(&mut local, &dir, class, out).await?;
            let Some(old) = old.filter(|old| local.part.data.contains(old)) else {
                return Ok(());
            };
            if local
                .look(&old)
                .await?
                .disk
                .is_some_and(|disk| disk.failed.is_none())
            {
                drain::drain(&local, &old, true, out).await?;
            }
            remove(&mut local, &old, false, out).await
        }
        Disk::Drain(args::DiskDrain { disk, wait }) => {
            let (local, dir) = Local::with(disk)?;
            drain::drain(&local, &dir, *wait, out).await
        }
        Disk::Undrain(disk) => {
            let (local, dir) = Local::with(disk)?;
            drain::undrain(&local, &dir, out).await
        }
        Disk::Remove(args::DiskRemove { disk, lose_blocks }) => {
            let (mut local, dir) = Local::with(disk)?;
            remove(&mut local, &dir, *lose_blocks, out).await
        }
    }
}
