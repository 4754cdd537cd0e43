//! The part of `dfs status` about snapshots and backups.

use crate::shared::{
    snapshots::local,
    text::{count, printable, span},
};
use dfs_host::{
    clock::{Clock, SystemClock},
    report::evicted,
    settings::show_bytes,
};
use dfs_proto::service::{
    BackupSpace, Eviction, EvictionCause, Facts, NamedSnapshots, Offsite, OffsiteProgress,
    SnapshotSpace,
};
use serde_json::{Value, json};

/// The meaning of a floor of 0.
pub(crate) const DEFAULT_FLOOR: &str = "the last day's removals keep up to 5 % of the capacity";

/// The space of old contents, and the latest evictions.
pub(crate) struct Summary {
    space: SnapshotSpace,
    /// Empty unless the caller is an administrator.
    evictions: Vec<Eviction>,
    named: NamedSnapshots,
    offsite: Option<Offsite>,
    progress: Option<OffsiteProgress>,
    backup: Option<BackupSpace>,
}

fn backup_line(backup: BackupSpace) -> String {
    let (now, bytes) = (SystemClock.wall(), show_bytes(backup.bytes));
    let age = span(now.millis_since(backup.at));
    let left = span(backup.at.after(BackupSpace::TERM).millis_since(now));
    let kind = if backup.is_complete {
        ""
    } else {
        " and unconfirmed"
    };
    match backup.given_up {
        None => format!("backup    {age} old{kind}; retains {bytes} of moved data for {left}\n"),
        Some(_) => {
            format!("backup    {age} old, lost moved data to a full disk; run `dfs backup` again\n")
        }
    }
}

fn offsite_line(state: &Offsite, progress: Option<&OffsiteProgress>) -> String {
    let age = |at| span(SystemClock.wall().millis_since(at));
    let complete = state
        .complete
        .map_or("no complete backup yet".to_owned(), |backup| {
            let (bytes, files) = (show_bytes(backup.bytes), count(backup.files, "file"));
            format!(
                "complete as of {} ({} ago): {bytes} in {files}",
                local(backup.at),
                age(backup.at)
            )
        });
    let checked = state
        .checked
        .map(|(at, _)| format!("; checked {} ago", age(at)));
    let run = state.run.as_ref().map(|run| {
        format!(
            "; running on {} for {}",
            printable(run.host.as_bytes()),
            age(run.at)
        )
    });
    let progress = progress.map(|progress| match &*progress.step {
        "prune" => ", freeing space".to_owned(),
        "check" => ", verifying the repository".to_owned(),
        _ => format!(
            ", {} in {} read so far",
            show_bytes(progress.bytes),
            count(progress.files, "file")
        ),
    });
    format!(
        "offsite   {complete}{}{}{}\n",
        checked.unwrap_or_default(),
        run.unwrap_or_default(),
        progress.unwrap_or_default()
    )
}

impl Summary {
    /// `None` if the caller may not see the space, or the master is too old.
    pub(crate) fn of(facts: &Facts) -> Option<Summary> {
        let condition = facts.condition.as_ref()?;
        Some(Summary {
            space: facts.snapshot_space?,
            evictions: facts.evictions.clone().unwrap_or_default(),
            named: condition.named.clone(),
            offsite: condition.offsite.clone(),
            progress: facts.offsite_progress.clone(),
            backup: facts.backup,
        })
    }

    /// The lines of `dfs status`. The floor is a detail.
    pub(crate) fn lines(&self, has_details: bool) -> String {
        let space = &self.space;
        let held = space
            .held
            .map_or("an unmeasured size".to_owned(), show_bytes);
        let mut lines = match space.floor {
            _ if !has_details => format!("snapshots {held} of old contents, for `dfs undo`\n"),
            0 => format!(
                "snapshots {held} of deleted or overwritten data, freed when space runs low; {DEFAULT_FLOOR}\n"
            ),
            floor => format!(
                "snapshots {held} of deleted or overwritten data, freed down to {} when space runs low\n",
                show_bytes(floor)
            ),
        };
        if !self.named.all.is_empty() {
            let (number, bytes) = (
                count(self.named.all.len() as u64, "snapshot"),
                show_bytes(self.named.bytes),
            );
            lines += &format!(
                "named     {number} with {bytes} of those contents, which are never freed for writes\n"
            );
        }
        lines.extend(self.backup.map(backup_line));
        lines.extend(
            self.offsite
                .iter()
                .map(|state| offsite_line(state, self.progress.as_ref())),
        );
        if space.evicted_files > 0 {
            let last = self.evictions.last();
            let last = last.map(|last| format!("; at {}: {}", local(last.at), evicted(last)));
            lines += &format!(
                "evicted   {} of {} so far{}\n",
                show_bytes(space.evicted_bytes),
                count(space.evicted_files, "file"),
                last.unwrap_or_default()
            );
        }
        lines
    }

    /// The key `backup` of `dfs status --json`.
    pub(crate) fn backup_json(&self) -> Option<Value> {
        let backup = self.backup?;
        Some(json!({
            "at_unix_s": backup.at.seconds,
            "complete": backup.is_complete,
            "bytes_retained": backup.bytes,
            "retains_until_unix_s": backup.at.after(BackupSpace::TERM).seconds,
            "given_up_at_unix_s": backup.given_up.map(|at| at.seconds),
        }))
    }

    /// The key `offsite` of `dfs status --json`.
    pub(crate) fn offsite_json(&self) -> Option<Value> {
        let state = self.offsite.as_ref()?;
        Some(json!({
            "every_s": state.plan.every.as_secs(),
            "complete_at_unix_s": state.complete.map(|backup| backup.at.seconds),
            "bytes": state.complete.map(|backup| backup.bytes),
            "files": state.complete.map(|backup| backup.files),
            "running_on": state.run.as_ref().map(|run| &run.host),
            "running_bytes": self.progress.as_ref().map(|progress| progress.bytes),
            "running_files": self.progress.as_ref().map(|progress| progress.files),
            "checked_at_unix_s": state.checked.map(|(at, _)| at.seconds),
        }))
    }

    /// The key `snapshots` of `dfs status --json`.
    pub(crate) fn json(&self) -> Value {
        json!({
            "named": self.named.all.len(),
            "named_bytes": self.named.bytes,
            "bytes_held": self.space.held,
            "bytes_floor": self.space.floor,
            "evicted_files": self.space.evicted_files,
            "evicted_bytes": self.space.evicted_bytes,
            "evictions": self.evictions.iter().map(eviction_json).collect::<Vec<_>>(),
        })
    }
}

pub(crate) fn eviction_json(one: &Eviction) -> Value {
    let cause = match one.cause {
        EvictionCause::Space => "space",
        EvictionCause::Quota(_) => "quota",
    };
    json!({
        "at_unix_s": one.at.seconds,
        "cause": cause,
        "files": one.files,
        "bytes": one.bytes,
        "largest_inode": one.largest.to_string(),
        "largest_path": printable(&one.path),
    })
}
