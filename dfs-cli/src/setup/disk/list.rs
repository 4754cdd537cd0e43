//! `dfs disk list`: the disks of all minions, as of their last heartbeats.

use crate::{
    admin::Admin,
    args,
    failure::Failure,
    setup::speak_for_minion,
    text::{print, table, thousands},
};
use dfs_host::{report::is_full, settings::show_bytes};
use dfs_proto::{
    minion::{DiskNote, DiskState, Liveness},
    service::{Condition, Fact, MinionStatus},
};
use serde_json::{Value, json};
use std::io::Write;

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

pub(super) async fn list(args: &args::DiskList, out: &mut dyn Write) -> Result<(), Failure> {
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
