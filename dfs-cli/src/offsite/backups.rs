//! The backups in a repository: their list, and their expiry.

use super::restic::{Fault, Restic, STALL};
use crate::{
    failure::Failure,
    history::times::local,
    text::{print, printable, table, thousands},
};
use chrono::DateTime;
use dfs_host::settings::show_bytes;
use dfs_proto::time::Timestamp;
use serde_json::{Value, json};
use std::io::Write;

/// restic's host name is this, and the file system's id.
pub(super) const HOST: &str = "dfs-";
/// The tag of each backup until restic has exited with 0, and the tag afterwards.
pub(super) const PARTIAL: &str = "partial";
pub(super) const COMPLETE: &str = "complete";
/// Begins a tag with a path that a partial backup lacks.
pub(super) const LACKS: &str = "lacks:";

/// One backup.
pub(super) struct Backup {
    pub(super) id: String,
    pub(super) filesystem: String,
    pub(super) at: Timestamp,
    pub(super) is_complete: bool,
    pub(super) bytes: u64,
    pub(super) files: u64,
    lacks: Vec<String>,
}

fn backup(value: &Value) -> Option<Backup> {
    let tags = Vec::from_iter(value["tags"].as_array()?.iter().filter_map(Value::as_str));
    let seconds = DateTime::parse_from_rfc3339(value["time"].as_str()?)
        .ok()?
        .timestamp();
    let figure = |key| value["summary"][key].as_u64().unwrap_or(0);
    Some(Backup {
        id: value["id"].as_str()?.to_owned(),
        filesystem: value["hostname"].as_str()?.strip_prefix(HOST)?.to_owned(),
        at: Timestamp { seconds, nanos: 0 },
        is_complete: tags.contains(&COMPLETE),
        bytes: figure("total_bytes_processed"),
        // One file has the settings.
        files: figure("total_files_processed").saturating_sub(1),
        lacks: tags
            .iter()
            .filter_map(|tag| Some(tag.strip_prefix(LACKS)?.to_owned()))
            .collect(),
    })
}

/// The backups of all file systems, oldest first.
pub(super) async fn all(restic: &Restic) -> Result<Vec<Backup>, Fault> {
    restic.id().await?;
    let said = restic.call(&["snapshots", "--no-lock"], STALL).await?;
    let listed = said.values().find_map(|value| value.as_array().cloned());
    let listed =
        listed.ok_or_else(|| Fault::new("restic has printed no list of backups", said.errors()))?;
    let mut all = Vec::from_iter(listed.iter().filter_map(backup));
    all.sort_by_key(|one| one.at);
    Ok(all)
}

/// Runs `dfs offsite list`.
pub(super) async fn list(
    restic: &Restic,
    as_json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let all = all(restic).await?;
    let state = |one: &Backup| if one.is_complete { COMPLETE } else { PARTIAL };
    if as_json {
        let object = |one: &Backup| {
            json!({
                "id": one.id, "filesystem": one.filesystem, "at_unix_s": one.at.seconds, "state": state(one),
                "bytes": one.bytes, "files": one.files, "lacks": one.lacks,
            })
        };
        return print(out, all.iter().map(object).collect::<Value>());
    }
    let cells = |one: &Backup| {
        let lacks = Some(one.lacks.join(", ")).filter(|paths| !paths.is_empty());
        let lacks = lacks.map(|paths| format!(", lacks {}", printable(paths.as_bytes())));
        let state = state(one).to_owned() + &lacks.unwrap_or_default();
        [
            local(one.at),
            thousands(one.files),
            show_bytes(one.bytes),
            printable(one.filesystem.as_bytes()),
            state,
        ]
    };
    match all.is_empty() {
        true => print(out, "the repository has no backup yet"),
        false => print(
            out,
            table(
                ["TIME", "FILES", "SIZE", "FILE SYSTEM", "STATE"],
                all.iter().map(cells),
            ),
        ),
    }
}

/// Expires one file system's backups. All of the last day stay, so a mishap cannot displace today's.
pub(super) async fn expire(restic: &Restic, host: &str, keep: [u16; 5]) -> Result<(), Fault> {
    let kinds = ["hourly", "daily", "weekly", "monthly", "yearly"]
        .into_iter()
        .zip(keep);
    let counts = Vec::from_iter(kinds.map(|(kind, count)| format!("--keep-{kind}={count}")));
    let complete = counts
        .iter()
        .map(String::as_str)
        .chain(["--keep-within=1d"]);
    // Without the tag, restic would retain a partial backup in place of a complete one.
    for (tag, rules) in [
        (COMPLETE, complete.collect()),
        (PARTIAL, vec!["--keep-last=3"]),
    ] {
        let words = ["forget", "--host", host, "--group-by", "host", "--tag", tag];
        restic.call(&[&words[..], &rules].concat(), STALL).await?;
    }
    Ok(())
}
