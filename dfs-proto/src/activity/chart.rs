//! The samples behind the charts of the console.
//!
//! The leader records one frame for each step of time, at three resolutions. The other masters copy the
//! frames, so that the charts outlast a failover.

use super::work::{Rates, Work};
use crate::checksum::Crc32c;
use serde::{Deserialize, Serialize};
use std::time::Duration;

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
