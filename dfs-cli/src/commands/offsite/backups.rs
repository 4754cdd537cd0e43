//! The backups in a repository: their list, and the tags that say whether each is complete.
//!
//! A change of tags needs the exclusive lock, which any reader prevents. A *note* stands in meanwhile: a
//! tiny backup with the tags of another. Append-only storage retains the copy with the earlier tags.

use super::{
    restic::{AT_ONCE, Fault, LOCKED, Restic, STALL},
    settings,
};
use crate::shared::{
    failure::Failure,
    snapshots::local,
    text::{print, printable, table, thousands},
};
use chrono::DateTime;
use dfs_host::{report::moment, settings::show_bytes};
use dfs_proto::time::Timestamp;
use serde_json::{Value, json};
use std::{collections::BTreeMap, io::Write, path::Path};

/// restic's host name is this, and the file system's id.
pub(super) const HOST: &str = "dfs-";
/// The tag of each backup until restic has exited with 0, and the tag afterwards.
pub(super) const PARTIAL: &str = "partial";
pub(super) const COMPLETE: &str = "complete";
/// Begins a tag with a path that a partial backup lacks.
pub(super) const LACKS: &str = "lacks:";
/// Begins a tag with a path that the administrator has excluded.
pub(super) const WITHOUT: &str = "without:";
/// Begins a tag with the [rank](Backup::rank) of a backup whose time would put it before an earlier one.
pub(super) const RANK: &str = "rank:";
/// The folder of a backup with the file system's root.
pub(super) const FILES: &str = "files";

/// The host name of notes. Each of their tags has the id of a backup, a colon, and a tag for that backup.
const NOTES: &str = "notes-of-dfs";

/// A tag with a path. A comma would separate two tags, and restic trims spaces.
pub(super) fn tag_of(kind: &str, path: &str) -> String {
    format!("{kind}{}", path.replace(',', r"\x2c").replace(' ', r"\x20"))
}

/// One backup.
pub(super) struct Backup {
    pub(super) id: String,
    /// That id, and those of its copies with earlier tags, which the storage has not deleted.
    pub(super) ids: Vec<String>,
    /// The id before a change of tags.
    pub(super) original: String,
    pub(super) filesystem: String,
    pub(super) at: Timestamp,
    pub(super) is_complete: bool,
    pub(super) bytes: u64,
    pub(super) files: u64,
    tags: Vec<String>,
    /// Whether only a note has these tags.
    is_noted: bool,
}

impl Backup {
    /// Grows with each backup of a file system, under any clock. Without a tag, it is the time in seconds.
    pub(super) fn rank(&self) -> i64 {
        let tagged = self
            .tags
            .iter()
            .find_map(|tag| tag.strip_prefix(RANK)?.parse().ok());
        tagged.unwrap_or(self.at.seconds)
    }

    pub(super) fn paths(&self, kind: &str) -> Vec<String> {
        self.tags
            .iter()
            .filter_map(|tag| tag.strip_prefix(kind))
            .map(|path| path.replace(r"\x2c", ",").replace(r"\x20", " "))
            .collect()
    }
}

/// The contents of a repository.
pub(super) struct Listing {
    /// The backups of all file systems, oldest first.
    pub(super) backups: Vec<Backup>,
    /// The ids of the notes that no backup needs.
    pub(super) spent_notes: Vec<String>,
}

fn tags(value: &Value) -> impl Iterator<Item = &str> {
    value["tags"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

fn backup(value: &Value, notes: &[&Value]) -> Option<Backup> {
    let (id, time) = (value["id"].as_str()?, value["time"].as_str()?);
    let original = value["original"].as_str().unwrap_or(id);
    let noted = notes.iter().flat_map(|note| tags(note));
    let noted =
        Vec::from_iter(noted.filter_map(|tag| tag.strip_prefix(original)?.strip_prefix(':')));
    let is_noted = noted.iter().any(|tag| tags(value).all(|own| own != *tag));
    let tags = if is_noted {
        noted
    } else {
        tags(value).collect()
    };
    let seconds = DateTime::parse_from_rfc3339(time).ok()?.timestamp();
    let figure = |key| value["summary"][key].as_u64().unwrap_or(0);
    Some(Backup {
        id: id.to_owned(),
        ids: vec![id.to_owned()],
        original: original.to_owned(),
        filesystem: value["hostname"].as_str()?.strip_prefix(HOST)?.to_owned(),
        at: Timestamp { seconds, nanos: 0 },
        // `restic repair` leaves out lost data.
        is_complete: tags.contains(&COMPLETE) && !tags.contains(&"repaired"),
        bytes: figure("total_bytes_processed"),
        // One file has the settings.
        files: figure("total_files_processed").saturating_sub(1),
        tags: tags.into_iter().map(str::to_owned).collect(),
        is_noted,
    })
}

pub(super) async fn listing(restic: &Restic) -> Result<Listing, Fault> {
    let said = restic.call(&["snapshots", "--no-lock"], STALL).await?;
    // restic omits a backup that it could not fetch, and exits with 0.
    if said.signs.has_broken_link {
        return Err(restic.fault(&said));
    }
    let listed = said.values().find_map(|value| value.as_array().cloned());
    let mut listed =
        listed.ok_or_else(|| Fault::new("restic has printed no list of backups", said.errors()))?;
    if !said.errors().is_empty() {
        eprintln!(
            "dfs: the list of backups may lack a damaged one; see `dfs offsite check`{}",
            said.errors()
        );
    }
    listed.sort_by_key(|value| value["original"].is_null());
    let mut notes = Vec::from_iter(listed.iter().filter(|value| value["hostname"] == NOTES));
    let mut all = BTreeMap::<_, Backup>::new();
    for value in &listed {
        if let Some(one) = backup(value, &notes) {
            let entry = all.entry((one.at, one.original.clone(), value["tree"].as_str()));
            entry
                .and_modify(|tagged| tagged.ids.push(one.id.clone()))
                .or_insert(one);
        }
    }
    notes.retain(|note| {
        !tags(note).any(|tag| {
            all.values()
                .any(|one| one.is_noted && tag.starts_with(&one.original))
        })
    });
    Ok(Listing {
        backups: all.into_values().collect(),
        spent_notes: notes
            .iter()
            .filter_map(|note| Some(note["id"].as_str()?.to_owned()))
            .collect(),
    })
}

/// The backups of all file systems, oldest first.
pub(super) async fn all(restic: &Restic) -> Result<Vec<Backup>, Fault> {
    restic.id().await?;
    Ok(listing(restic).await?.backups)
}

/// Tries to replace a backup's tags. Only a listing shows the result, whatever the exit code.
async fn retag(restic: &Restic, id: &str, tags: &[String]) -> Result<(), Fault> {
    let words = ["tag", AT_ONCE, "--set", &tags.join(","), id];
    let said = restic.attempt(&words, Path::new("/"), STALL).await?;
    match said.code {
        LOCKED => restic.require(said).map(drop),
        _ => Ok(()),
    }
}

/// Gives a new backup its final tags, by a note if that fails. The note has the settings in `folder`.
pub(super) async fn mark(
    restic: &Restic,
    (id, at): (&str, Timestamp),
    tags: &[String],
    folder: &Path,
) -> Result<(), Fault> {
    let is_marked = |one: &Backup| one.original == id && one.id != id;
    if retag(restic, id, tags).await.is_ok() && listing(restic).await?.backups.iter().any(is_marked)
    {
        return Ok(());
    }
    let tags = Vec::from_iter(tags.iter().map(|tag| format!("{id}:{tag}"))).join(",");
    // A note must not become restic's `latest`.
    let time = moment(Timestamp {
        seconds: at.seconds - 1,
        ..at
    });
    let words = [
        "backup",
        "--quiet",
        "--host",
        NOTES,
        "--tag",
        &tags,
        "--time",
        &time,
        settings::FILE,
    ];
    restic
        .require(restic.attempt(&words, folder, STALL).await?)
        .map(drop)
}

/// Copies the tags of notes to their backups, for readers without dfs. Returns the contents afterwards.
pub(super) async fn settle(restic: &Restic) -> Result<Listing, Fault> {
    let before = listing(restic).await?;
    if before.backups.iter().all(|one| !one.is_noted) {
        return Ok(before);
    }
    for one in before.backups.iter().filter(|one| one.is_noted) {
        retag(restic, &one.id, &one.tags).await?;
    }
    listing(restic).await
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
                "bytes": one.bytes, "files": one.files, "lacks": one.paths(LACKS), "excluded": one.paths(WITHOUT),
            })
        };
        return print(out, all.iter().map(object).collect::<Value>());
    }
    let cells = |one: &Backup| {
        let mut state = state(one).to_owned();
        for (word, paths) in [("without", one.paths(WITHOUT)), ("lacks", one.paths(LACKS))] {
            if !paths.is_empty() {
                state += &format!(", {word} {}", printable(paths.join(", ").as_bytes()));
            }
        }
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
