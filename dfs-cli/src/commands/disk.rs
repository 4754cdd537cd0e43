//! `dfs disk`: lists the disks of the cluster, and changes those of this machine's minion.

mod add;
mod local;
mod remove;

use crate::{
    args::{self, Disk},
    shared::{
        admin::Admin,
        failure::Failure,
        setup::speak_for_minion,
        text::{print, table, thousands},
    },
};
use add::add;
use dfs_host::{report::is_full, settings::show_bytes};
use dfs_proto::{
    minion::{DiskNote, DiskState, Liveness},
    service::{Condition, Fact, MinionStatus},
};
use local::Local;
use remove::remove;
use serde_json::{Value, json};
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
                remove::drain(&local, &old, true, out).await?;
            }
            remove(&mut local, &old, false, out).await
        }
        Disk::Drain(args::DiskDrain { disk, wait }) => {
            let (local, dir) = Local::with(disk)?;
            remove::drain(&local, &dir, *wait, out).await
        }
        Disk::Undrain(disk) => {
            let (local, dir) = Local::with(disk)?;
            remove::undrain(&local, &dir, out).await
        }
        Disk::Remove(args::DiskRemove { disk, lose_blocks }) => {
            let (mut local, dir) = Local::with(disk)?;
            remove(&mut local, &dir, *lose_blocks, out).await
        }
    }
}

fn state(
    condition: &Condition,
    minion: &MinionStatus,
    disk: &DiskState,
    note: Option<DiskNote>,
) -> &'static str {
    match (condition.drain(minion.minion, &disk.path), disk.blocks) {
        _ if disk.failed.is_some() => "failed",
        _ if minion.liveness != Liveness::Alive => "unknown",
        _ if note.is_some_and(|note| note.is_starting) => "starting",
        (Some(_), 0) => "drained",
        (Some(_), _) => "draining",
        (None, _) if note.is_some_and(|note| note.crawls) => "crawls",
        (None, _) if is_full(disk) => "full",
        (None, _) => "serves",
    }
}

async fn list(args: &args::DiskList, out: &mut dyn Write) -> Result<(), Failure> {
    speak_for_minion();
    let admin = Admin::of(&args.listing.master).await?;
    let condition = admin.condition(true).await?;
    let mut minions = Vec::from_iter(&condition.status.minions);
    if let Some(typed) = &args.machine {
        let name = admin.machine(typed).await?.name;
        minions.retain(|one| one.host == name);
    }
    let notes = admin.fact(&[Fact::DiskNotes], |all| all.disk_notes).await?;
    let note = |one: &MinionStatus, disk: &DiskState| {
        let own = notes
            .iter()
            .find(|(of, path, _)| *of == one.minion && *path == disk.path);
        own.map(|(.., note)| *note)
    };
    let class = |one: &MinionStatus, disk: &DiskState| {
        note(one, disk).map(|note| if note.is_fast { "fast" } else { "slow" })
    };
    let disks = minions
        .into_iter()
        .flat_map(|one| one.disks.iter().map(move |disk| (one, disk)));
    let as_json = |(one, disk): (&MinionStatus, &DiskState)| {
        json!({
            "machine": one.host,
            "minion": one.minion.0,
            "path": disk.path,
            "state": state(&condition, one, disk, note(one, disk)),
            "class": class(one, disk),
            "failed": disk.failed,
            "bytes_total": disk.bytes_total,
            "bytes_free": disk.bytes_free,
            "bytes_used": disk.bytes_used,
            "replicas": disk.blocks,
        })
    };
    let cells = |(one, disk): (&MinionStatus, &DiskState)| {
        [
            one.host.clone(),
            one.minion.to_string(),
            state(&condition, one, disk, note(one, disk)).to_owned(),
            show_bytes(disk.bytes_used),
            show_bytes(disk.failed.as_ref().map_or(disk.bytes_free, |_| 0)),
            thousands(disk.blocks),
            class(one, disk).unwrap_or("-").to_owned(),
            disk.path.clone(),
        ]
    };
    let headings = [
        "MACHINE", "MINION", "STATE", "USED", "FREE", "REPLICAS", "CLASS", "PATH",
    ];
    match args.listing.json {
        true => print(out, disks.map(as_json).collect::<Value>()),
        false => print(out, table(headings, disks.map(cells))),
    }
}
