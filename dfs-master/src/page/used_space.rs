//! [`UsedSpace`]: hourly samples of the used space and the capacity, and their plot.
//!
//! Each master saves its own samples, so they survive restarts and failovers without an entry in the
//! log. The samples serve only for display: a missing or damaged file shortens the plot.

use super::plot::{BYTES, DAYS, Series, plot};
use crate::folder::{USED_SPACE, USED_SPACE_NEW};
use dfs_host::{
    disk::{self, Disk},
    report::moment,
};
use dfs_proto::{minion::Liveness, service::Status, time::Timestamp};
use maud::{Markup, html};
use std::{collections::BTreeMap, io, time::Duration};

/// The time between two samples.
pub(super) const STEP: Duration = Duration::from_hours(1);
/// The longest span of the plot.
const DAYS_MAX: u32 = DAYS.span_max();
const SAMPLES_MAX: usize = DAYS_MAX as usize * 24;
/// A line of the file has three numbers of up to 20 digits.
const FILE_BYTES_MAX: usize = SAMPLES_MAX * 64;

/// The figures of `df` at one time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Sample {
    at_unix_s: u64,
    used_bytes: u64,
    total_bytes: u64,
}

impl Sample {
    /// Returns `None` while the leader awaits the disks of a minion, which would look like a drop.
    pub(super) fn of(status: &Status, now: Timestamp) -> Option<Sample> {
        let mut minions = status.minions.iter();
        let is_known = minions.all(|one| one.confirmed || one.liveness == Liveness::Dead);
        let total_bytes = status.space.bytes_total;
        (is_known && total_bytes > 0).then_some(Sample {
            at_unix_s: now.seconds.try_into().ok()?,
            used_bytes: total_bytes.saturating_sub(status.space.bytes_free),
            total_bytes,
        })
    }

    fn parse(line: &str) -> Option<Sample> {
        let mut numbers = line.split(' ').map(|word| word.parse().ok());
        let sample = Sample {
            at_unix_s: numbers.next()??,
            used_bytes: numbers.next()??,
            total_bytes: numbers.next()??,
        };
        (sample.used_bytes <= sample.total_bytes).then_some(sample)
    }
}

/// The latest sample of each hour, by the hour's number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct UsedSpace(BTreeMap<u64, Sample>);

impl UsedSpace {
    /// Reads the saved samples, and skips damaged lines.
    pub(super) fn load(disk: &dyn Disk) -> io::Result<UsedSpace> {
        let (mut loaded, mut bytes) = (UsedSpace::default(), vec![0; FILE_BYTES_MAX]);
        let length = match disk.open(USED_SPACE) {
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => 0,
            file => file?.read_at(&mut bytes, 0)?,
        };
        let text = String::from_utf8_lossy(&bytes[..length]);
        for sample in text.lines().filter_map(Sample::parse) {
            loaded.add(sample);
        }
        Ok(loaded)
    }

    /// Replaces the saved samples atomically.
    pub(super) fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        let line =
            |one: &Sample| format!("{} {} {}\n", one.at_unix_s, one.used_bytes, one.total_bytes);
        let text = String::from_iter(self.0.values().map(line));
        disk::replace(disk, USED_SPACE, USED_SPACE_NEW, &[text.as_bytes()])
    }

    /// Evicts by number and not by age, so that a clock that jumps ahead erases no history.
    pub(super) fn add(&mut self, sample: Sample) {
        self.0.insert(sample.at_unix_s / STEP.as_secs(), sample);
        if self.0.len() > SAMPLES_MAX {
            self.0.pop_first();
        }
    }

    /// The content of the section. The plot ends with the `present` sample.
    pub(super) fn section(&self, present: Option<Sample>, now: Timestamp) -> Markup {
        let aged = |one: &Sample| {
            let age = u64::try_from(now.seconds)
                .ok()?
                .checked_sub(one.at_unix_s)?;
            Some((Duration::from_secs(age), *one)).filter(|(age, _)| *age <= STEP * 24 * DAYS_MAX)
        };
        let samples = Vec::from_iter(self.0.values().chain(&present).filter_map(aged));
        let Some((oldest, _)) = samples.first() else {
            return html! { p.card.note { "The plot appears once the minions have reported their disks." } };
        };
        let since = Timestamp {
            seconds: now.seconds.saturating_sub_unsigned(oldest.as_secs()),
            nanos: 0,
        };
        let series = |name, bytes: fn(&Sample) -> u64| {
            let (mut points, mut previous) = (Vec::new(), *oldest);
            for (age, sample) in &samples {
                if previous > *age + 2 * STEP {
                    points.push((*age, None));
                }
                points.push((*age, Some(bytes(sample) as f64)));
                previous = *age;
            }
            Series { name, points }
        };
        let used = series("used", |one| one.used_bytes);
        let capacity = series("capacity", |one| one.total_bytes);
        html! {
            (plot("Used space", (&BYTES, &DAYS), &[used, capacity]))
            p.legend { "One sample an hour since " (moment(since)) " UTC. The plot covers up to " (DAYS_MAX) " days." }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::SimulatedDisk;

    fn sample(hour: u64, used_gib: u64) -> Sample {
        Sample {
            at_unix_s: hour * 3600,
            used_bytes: used_gib << 30,
            total_bytes: 8 << 30,
        }
    }

    #[test]
    fn a_month_of_samples_survives_a_restart_and_a_damaged_line_costs_only_itself() {
        let disk = SimulatedDisk::new(0, 1 << 20);
        let mut record = UsedSpace::load(&*disk).unwrap();
        for hour in 0..1000 {
            record.add(sample(hour, 1));
            record.add(sample(hour, 2));
        }
        let expected = (1000 - 32 * 24..1000).map(|hour| sample(hour, 2));
        assert!(record.0.values().copied().eq(expected));
        record.save(&*disk).unwrap();
        assert_eq!(UsedSpace::load(&*disk).unwrap(), record);
        let file = disk.open(USED_SPACE).unwrap();
        file.write_at(&[b"\xff"], 0).unwrap();
        record.0.pop_first();
        assert_eq!(UsedSpace::load(&*disk).unwrap(), record);
        assert_eq!(Sample::parse("3600 18446744073709551615 0"), None);
    }

    #[test]
    fn the_plot_names_its_span_and_omits_outages_and_samples_outside_it() {
        let mut record = UsedSpace::default();
        for (hour, used_gib) in [(0, 7), (816, 2), (817, 2), (1199, 4), (5000, 7)] {
            record.add(sample(hour, used_gib));
        }
        let now = Timestamp {
            seconds: 1200 * 3600,
            nanos: 0,
        };
        let section = record.section(Some(sample(1200, 6)), now).into_string();
        for part in [
            "\"M50.0 75.0h.3L50.1 75.0M99.9 50.0h.3L100.0 25.0\"",
            "since 1970-02-04 00:00:00 UTC",
            ">−24 d<",
            "used <strong>6 GiB<",
        ] {
            assert!(section.contains(part), "{part} in {section}");
        }
    }
}
