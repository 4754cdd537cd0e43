//! The schedule and the results of off-site backups. They contain no secret, and only the options have paths.

use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A run renews its claim at this interval.
pub const RUN_RENEWAL: Duration = Duration::from_secs(5);
/// Another machine may take over a run that was not renewed for this time.
pub const RUN_TERM: Duration = Duration::from_secs(30);

/// The settings that all machines share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OffsitePlan {
    /// The id of the restic repository.
    pub repository: String,
    /// The interval.
    pub every: Duration,
    /// The hourly, daily, weekly, monthly and yearly backups to retain.
    pub keep: [u16; 5],
}

/// A complete backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OffsiteBackup {
    /// The instant that it has.
    pub at: Timestamp,
    /// The size of its files.
    pub bytes: u64,
    /// Their number.
    pub files: u64,
}

/// A backup in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OffsiteRun {
    /// Identifies the run, so that a repeated request changes nothing.
    pub token: u64,
    /// Its machine.
    pub host: String,
    /// Its instant.
    pub at: Timestamp,
    /// The number of its pinned snapshot.
    pub snapshot: u32,
}

/// The state of off-site backups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offsite {
    /// The settings.
    pub plan: OffsitePlan,
    /// The time of the setup.
    pub since: Timestamp,
    /// The newest complete backup.
    pub complete: Option<OffsiteBackup>,
    /// The running backup.
    pub run: Option<OffsiteRun>,
    /// The machines whose runs have vanished since the last complete one. The reply to a change omits
    /// them, because an earlier command would remove their locks.
    pub abandoned: Vec<String>,
    /// The machine and the kind of error, if the last run has failed.
    pub failure: Option<(String, String)>,
    /// The time of the last check, and whether the repository was intact.
    pub checked: Option<(Timestamp, bool)>,
}

impl Offsite {
    /// The instant from which the age of the backups counts.
    pub fn newest(&self) -> Timestamp {
        self.complete.map_or(self.since, |backup| backup.at)
    }
}

/// The further settings that all machines share.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OffsiteOptions {
    /// The paths from the root that backups leave out.
    pub excluded: Vec<String>,
    /// The limit of the upload in bytes per second, or 0.
    pub upload_max: u64,
    /// Whether the storage refuses deletions on purpose.
    pub is_append_only: bool,
}

/// The state that only an administrator may read.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OffsiteDetails {
    /// The settings.
    pub options: OffsiteOptions,
    /// The instant of the newest backup, complete or partial.
    pub saved: Option<Timestamp>,
    /// The time of the last prune.
    pub pruned: Option<Timestamp>,
}

/// The result of a whole run.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OffsiteResult {
    /// Whether it has saved a backup, complete or partial.
    pub has_saved: bool,
    /// The bytes and files of a complete one.
    pub complete: Option<(u64, u64)>,
    /// Whether it has pruned the repository.
    pub has_pruned: bool,
    /// The kinds of its errors.
    pub failure: Option<String>,
}

/// The progress of a run.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OffsiteProgress {
    /// The command of restic that runs.
    pub step: String,
    /// The bytes that the backup has examined.
    pub bytes: u64,
    /// Their files.
    pub files: u64,
}

/// A change of [`Offsite`]. The log stores it: add new variants at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OffsiteChange {
    /// Sets or ends the schedule. Results remain if the repository stays the same.
    Plan(Option<OffsitePlan>),
    /// Takes a snapshot for a run with this token and host, unless another machine has a run.
    Begin(u64, String),
    /// Renews a run's claim. It is not logged.
    Renew(u64),
    /// Ends a run with its bytes and files, or with the kind of its error.
    End(u64, Result<(u64, u64), String>),
    /// Ends a run that was not renewed.
    Abandon(u64),
    /// Records whether a check has found the repository intact.
    Checked(bool),
    /// Replaces the options. This and the next variants need the call `offsite_details` to return some.
    Options(OffsiteOptions),
    /// Like `Renew`, with the progress.
    Advance(u64, OffsiteProgress),
    /// Like `End`, for a run that may have both a backup and an error.
    Finish(u64, OffsiteResult),
}
