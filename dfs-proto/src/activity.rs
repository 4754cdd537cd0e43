//! The activity of mounts and minions: their reports to the master, and its figures for `dfs top` and the
//! charts.
//!
//! The figures serve only for display, so a lost report is not repeated. A sender may lie, so all arithmetic
//! saturates.
//!
//! For the charts, the leader records one frame for each step of time, at three resolutions. The other
//! masters copy the frames, so that the charts outlast a failover.

use crate::{
    checksum::Crc32c,
    id::{InodeId, MinionId, SessionId},
    time::Timestamp,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{ops::AddAssign, time::Duration};

/// Bytes that weigh as much as one operation in a ranking.
const OPERATION_BYTES: u64 = 64 << 10;

/// Finished operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Work {
    /// The number of operations.
    pub operations: u64,
    /// The sum of their latencies, in microseconds.
    pub micros: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

/// Work per second.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Rates {
    /// Finished operations.
    pub operations_per_s: f64,
    /// Bytes read.
    pub read_bytes_per_s: u64,
    /// Bytes written.
    pub written_bytes_per_s: u64,
    /// The mean latency; `None` without operations.
    pub latency: Option<Duration>,
}

impl Work {
    /// Subtracts a part of this work.
    pub fn without(self, part: Work) -> Work {
        self.combine(part, u64::saturating_sub)
    }

    /// Converts work that was done in `from` into the work of `to` at the same pace.
    pub fn scaled(self, from: Duration, to: Duration) -> Work {
        self.combine(self, |amount, _| {
            let scaled = u128::from(amount).saturating_mul(to.as_nanos()) / from.as_nanos().max(1);
            u64::try_from(scaled).unwrap_or(u64::MAX)
        })
    }

    /// The rates of work that was done in `span`, which must not be zero.
    pub fn rates(self, span: Duration) -> Rates {
        let second = self.scaled(span, Duration::from_secs(1));
        let mean = self.micros.checked_div(self.operations);
        Rates {
            operations_per_s: self.operations as f64 / span.as_secs_f64(),
            read_bytes_per_s: second.read_bytes,
            written_bytes_per_s: second.written_bytes,
            latency: mean.map(Duration::from_micros),
        }
    }

    /// Combines operations and bytes into one number, by which the busiest come first.
    pub fn weight(self) -> u64 {
        let bytes = self.read_bytes.saturating_add(self.written_bytes);
        self.operations.saturating_add(bytes / OPERATION_BYTES)
    }

    fn combine(self, other: Work, with: impl Fn(u64, u64) -> u64) -> Work {
        Work {
            operations: with(self.operations, other.operations),
            micros: with(self.micros, other.micros),
            read_bytes: with(self.read_bytes, other.read_bytes),
            written_bytes: with(self.written_bytes, other.written_bytes),
        }
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Work) {
        *self = self.combine(other, u64::saturating_add);
    }
}

impl Rates {
    /// Like [`Work::weight`], for one second.
    pub fn weight(self) -> f64 {
        let bytes = self.read_bytes_per_s as f64 + self.written_bytes_per_s as f64;
        self.operations_per_s + bytes / OPERATION_BYTES as f64
    }
}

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

/// The current activity of a cluster. Each list begins with its busiest entry.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Overview {
    /// The master's clock.
    pub now: Timestamp,
    /// The sum of all mounts.
    pub total: Rates,
    /// The sessions.
    pub mounts: Vec<MountLoad>,
    /// The minions.
    pub minions: Vec<MinionLoad>,
    /// The busiest directories.
    pub directories: Vec<DirectoryLoad>,
    /// The busiest users. Only the call `users` sends them.
    #[serde(skip)]
    pub users: Vec<UserLoad>,
}

/// The work of a user on all mounts.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct UserLoad {
    /// The user's id.
    pub uid: u32,
    /// Finished work.
    pub rates: Rates,
    /// The mounts that report this user.
    pub mounts: u64,
    /// The host with most of the work.
    pub host: String,
    /// The id and name of a busy process there.
    pub process: Option<(u32, String)>,
}

/// The latest report of a mount or minion.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// Finished work.
    pub rates: Rates,
    /// Unfinished work.
    pub waiting: Waiting,
}

/// The activity of a session.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MountLoad {
    /// The session's id.
    pub session: SessionId,
    /// The client's host name.
    pub host: String,
    /// The client's description of itself.
    pub purpose: String,
    /// `None` if the client is silent, or is not a mount.
    pub load: Option<Load>,
}

/// The activity of a minion.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MinionLoad {
    /// The minion's id.
    pub minion: MinionId,
    /// The host name.
    pub host: String,
    /// `None` if the minion is silent.
    pub load: Option<Load>,
}

/// The work of all mounts on a directory and its files, without subdirectories.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DirectoryLoad {
    /// The directory.
    pub directory: InodeId,
    /// The path, unless it is too long or the search took too long.
    pub path: Option<Bytes>,
    /// Finished work.
    pub rates: Rates,
}

/// The time that a chart covers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum Period {
    /// Steps of a minute.
    #[default]
    Hour,
    /// Steps of 15 minutes.
    Day,
    /// Steps of an hour. The cluster's own series reaches back for [`Period::SPACE_DAYS`].
    Week,
}

impl Period {
    /// All periods, shortest first.
    pub const ALL: [Period; 3] = [Period::Hour, Period::Day, Period::Week];
    /// The days that the chart of the used space covers.
    pub const SPACE_DAYS: i64 = 32;

    /// The seconds of one step.
    pub fn step_s(self) -> i64 {
        match self {
            Period::Hour => 60,
            Period::Day => 900,
            Period::Week => 3600,
        }
    }

    /// The seconds of the whole period.
    pub fn span_s(self) -> i64 {
        match self {
            Period::Hour => 3600,
            Period::Day => 86_400,
            Period::Week => 7 * 86_400,
        }
    }
}

/// The subject of a chart. It consists of checksums, because each frame repeats it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Series {
    /// Stands for the host name.
    pub machine: u32,
    part: u32,
}

impl Series {
    /// The work of all mounts, and the space for files.
    pub const CLUSTER: Series = Series {
        machine: 0,
        part: 0,
    };

    fn of(host: &str, part: u32) -> Series {
        let machine = Crc32c::of(host.as_bytes()).0.max(1);
        Series { machine, part }
    }

    /// The work of a machine's minions.
    pub fn minions(host: &str) -> Series {
        Series::of(host, 0)
    }

    /// The work of a machine's mounts.
    pub fn mounts(host: &str) -> Series {
        Series::of(host, 1)
    }

    /// The space of a disk.
    pub fn disk(host: &str, path: &str) -> Series {
        Series::of(host, Crc32c::of(path.as_bytes()).0.max(2))
    }
}

/// The figures of one series in one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Point {
    /// The finished work.
    pub work: Work,
    /// The part of the step for which the leader has seen the subject.
    pub seen_ms: u64,
    /// The used bytes and the capacity at the last sample that knew them.
    pub space: Option<(u64, u64)>,
}

impl Point {
    /// The mean rates, if the work was measured.
    pub fn rates(self) -> Option<Rates> {
        (self.seen_ms > 0).then(|| self.work.rates(Duration::from_millis(self.seen_ms)))
    }
}

/// A step of time: its resolution, and its start in Unix seconds.
pub type Step = (Period, i64);

/// The points of one step, ordered by series.
pub type Frame = (Step, Vec<(Series, Point)>);

/// Selects frames. A reply has only the first ones of a large selection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChartQuery {
    /// Only this resolution.
    pub period: Option<Period>,
    /// Only the series with this [`Series::machine`].
    pub machine: Option<u32>,
    /// Only the steps that end after this time.
    pub since_unix_s: i64,
    /// Only the frames that follow this one.
    pub after: Option<Step>,
}
