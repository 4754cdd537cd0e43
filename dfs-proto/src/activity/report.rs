//! The report that a mount adds to `events`, and a minion to its heartbeat. A lost report is not
//! repeated.

use super::work::Work;
use crate::id::InodeId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of directories in a report.
pub const DIRECTORIES_MAX: usize = 16;

/// The maximum number of users in a report.
pub const USERS_MAX: usize = 16;

/// The shortest time that a report covers: slightly less than the default heartbeat interval.
pub const SPAN_MIN: Duration = Duration::from_millis(900);

/// Unfinished work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Waiting {
    /// Operations in flight.
    pub operations: u64,
    /// The age of a mount's oldest operation, or of a minion's oldest write to a disk.
    pub longest: Duration,
    /// Bytes in a mount's write-back cache.
    pub unsent_bytes: u64,
}

/// The sender's activity since its previous report.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ActivityReport {
    /// The time since the previous report.
    pub span: Duration,
    /// The work in that time.
    pub work: Work,
    /// The unfinished work at its end.
    pub waiting: Waiting,
    /// The shares of a mount's busiest directories in `work`.
    pub directories: Vec<(InodeId, Work)>,
}

/// The busiest users of a mount. They have a call of their own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Users {
    /// The time that the report covers.
    pub span: Duration,
    /// The work in that time.
    pub busiest: Vec<UserWork>,
}

/// One user's work on a mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserWork {
    /// The user's id in the cluster.
    pub uid: u32,
    /// The work of all its processes.
    pub work: Work,
    /// The id and name of a busy process, unless it has ended or is hidden.
    pub process: Option<(u32, String)>,
}

/// Turns a daemon's running totals into reports.
#[derive(Debug)]
pub struct Reporter {
    reported_at: Duration,
    reported: Work,
}

impl Reporter {
    /// Begins with totals of zero.
    pub fn new(now: Duration) -> Reporter {
        Reporter {
            reported_at: now,
            reported: Work::default(),
        }
    }

    /// Begins a report with its span and work, unless the previous one is too recent.
    pub fn due(&mut self, now: Duration, totals: impl FnOnce() -> Work) -> Option<ActivityReport> {
        let span = now.saturating_sub(self.reported_at);
        if span < SPAN_MIN {
            return None;
        }
        let work = totals().without(self.reported);
        self.reported += work;
        self.reported_at = now;
        Some(ActivityReport {
            span,
            work,
            ..ActivityReport::default()
        })
    }
}
