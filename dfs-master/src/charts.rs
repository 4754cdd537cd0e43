//! [`Charts`]: a master's record of the load and space of the cluster, its machines and its disks.
//!
//! The record serves only for display, so it is not logged. A missing or damaged file shortens the charts.

use crate::{
    earlier::{self, USED_SPACE},
    folder::{CHARTS, CHARTS_NEW},
};
use dfs_host::disk::{self, Disk};
use dfs_proto::{
    activity::{ChartQuery, Frame, Period, Point, Series, Step},
    checksum::Crc32c,
};
use std::{collections::BTreeMap, io};

/// The most series in a frame. With 324 frames of this size, the record takes 26 MB.
const SERIES_MAX: usize = 1024;
/// A reply ends with the frame that exceeds this number of points.
const REPLY_POINTS: usize = 10_000;
/// The largest file that is read.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// The frames of all periods.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Charts(BTreeMap<Step, Vec<(Series, Point)>>);

impl Charts {
    /// Adds one sample to the present step of each period. The first series take precedence.
    pub(crate) fn record(&mut self, sample: &[(Series, Point)], now_unix_s: i64) {
        for period in Period::ALL {
            let start = now_unix_s - now_unix_s.rem_euclid(period.step_s());
            let frame = self.0.entry((period, start)).or_default();
            for (series, new) in sample {
                match frame.binary_search_by_key(series, |(series, _)| *series) {
                    Ok(at) => {
                        let point = &mut frame[at].1;
                        point.work += new.work;
                        point.seen_ms = point.seen_ms.saturating_add(new.seen_ms);
                        point.space = new.space.or(point.space);
                    }
                    Err(at) if frame.len() < SERIES_MAX => frame.insert(at, (*series, *new)),
                    Err(_) => {}
                }
            }
            frame.shrink_to_fit();
        }
        self.trim(now_unix_s);
    }

    /// Replaces frames with those of the leader or of a file.
    pub(crate) fn adopt(&mut self, frames: Vec<Frame>, now_unix_s: i64) {
        self.0.extend(
            frames
                .into_iter()
                .filter(|(_, points)| points.len() <= SERIES_MAX),
        );
        self.trim(now_unix_s);
    }

    /// Retains a number of the nearest frames, so that a wrong clock erases little and blocks nothing.
    fn trim(&mut self, now_unix_s: i64) {
        for period in Period::ALL {
            let all = self.0.range((period, i64::MIN)..=(period, i64::MAX));
            let mut steps = Vec::from_iter(all.map(|(step, _)| *step));
            steps.sort_by_key(|(_, start)| start.abs_diff(now_unix_s));
            let whole = period.span_s() / period.step_s();
            let has_space = |rank| period == Period::Week && rank < Period::SPACE_DAYS * 24;
            for (rank, step) in (0..).zip(steps).filter(|(rank, _)| *rank >= whole) {
                if let Some(mut frame) = self.0.remove(&step).filter(|_| has_space(rank)) {
                    frame.retain(|(series, _)| *series == Series::CLUSTER);
                    frame.shrink_to_fit();
                    self.0.insert(step, frame);
                }
            }
        }
    }

    /// The first frames that a query selects.
    pub(crate) fn select(&self, query: ChartQuery) -> Vec<Frame> {
        let (mut frames, mut points) = (Vec::new(), 0);
        for (step @ (period, start), frame) in &self.0 {
            if points < REPLY_POINTS
                && Some(*step) > query.after
                && query.period.is_none_or(|wanted| wanted == *period)
                && start.saturating_add(period.step_s()) > query.since_unix_s
            {
                let is_wanted = |(series, _): &(Series, Point)| {
                    query.machine.is_none_or(|one| one == series.machine)
                };
                let own = Vec::from_iter(frame.iter().copied().filter(is_wanted));
                points += own.len();
                frames.push((*step, own));
            }
        }
        frames
    }

    /// Whether no frame is recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The content of the file.
    pub(crate) fn encoded(&self) -> Vec<u8> {
        let mut bytes = postcard::to_stdvec(&self.0).expect("a vector takes any length");
        bytes.extend(Crc32c::of(&bytes).0.to_le_bytes());
        bytes
    }

    /// Replaces the file atomically. Blocking.
    pub(crate) fn save(disk: &dyn Disk, encoded: &[u8]) -> io::Result<()> {
        disk::replace(disk, CHARTS, CHARTS_NEW, &[encoded])
    }

    /// The saved frames, or else the hourly samples that version 0.5.0 has saved. Blocking.
    pub(crate) fn load(disk: &dyn Disk) -> Vec<Frame> {
        let read = |name| {
            let file = disk.open(name).ok()?;
            let mut bytes = vec![0; usize::try_from(file.len().ok()?.min(FILE_BYTES_MAX)).ok()?];
            file.read_at(&mut bytes, 0).ok().map(|_| bytes)
        };
        let saved = read(CHARTS).and_then(|bytes| {
            let (body, sum) = bytes.split_last_chunk()?;
            (Crc32c::of(body).0 == u32::from_le_bytes(*sum))
                .then(|| postcard::from_bytes(body).ok())?
        });
        saved.unwrap_or_else(|| {
            let text = read(USED_SPACE).unwrap_or_default();
            String::from_utf8_lossy(&text)
                .lines()
                .filter_map(earlier::space_sample)
                .map(hourly_frame)
                .collect()
        })
    }
}

fn hourly_frame((at, space): (i64, (u64, u64))) -> Frame {
    let point = Point {
        space: Some(space),
        ..Point::default()
    };
    (
        (Period::Week, at - at % Period::Week.step_s()),
        vec![(Series::CLUSTER, point)],
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::SimulatedDisk;
    use dfs_proto::activity::Work;

    const START: i64 = 1_800_000_000;

    fn sample(disks: usize) -> Vec<(Series, Point)> {
        let work = Work {
            operations: 50,
            ..Work::default()
        };
        let point = Point {
            work,
            seen_ms: 10_000,
            space: Some((1, 8)),
        };
        let disks = (0..disks).map(|number| Series::disk("a", &number.to_string()));
        [Series::CLUSTER]
            .into_iter()
            .chain(disks)
            .map(|series| (series, point))
            .collect()
    }

    fn points(charts: &Charts) -> usize {
        charts.0.values().map(Vec::len).sum()
    }

    #[test]
    fn forty_days_fill_a_bounded_record_that_a_follower_copies_in_parts() {
        let (mut charts, mut now) = (Charts::default(), START);
        for step in [(3600, 40 * 24), (900, 96), (60, 60)]
            .iter()
            .flat_map(|(step, times)| vec![*step; *times])
        {
            now += step;
            charts.record(&sample(99), now);
        }
        assert_eq!(points(&charts), (60 + 96 + 168) * 100 + 25 * 24);
        let (mut copy, mut query, mut replies) = (Charts::default(), ChartQuery::default(), 0);
        while let frames @ [.., (last, _)] = &charts.select(query)[..] {
            (query.after, replies) = (Some(*last), replies + 1);
            copy.adopt(frames.to_vec(), now);
        }
        assert_eq!((copy, replies), (charts.clone(), 4));
        charts.record(&sample(5000), now);
        assert_eq!(charts.0.values().map(Vec::len).max(), Some(SERIES_MAX));
    }

    #[test]
    fn a_step_has_the_mean_and_a_corrected_clock_records_again() {
        let mut charts = Charts::default();
        (0..100).for_each(|minute| charts.record(&sample(0), 2 * START + 60 * minute));
        (0..3).for_each(|tenth| charts.record(&sample(0), START + 10 * tenth));
        let point = charts.0[&(Period::Hour, START)][0].1;
        assert_eq!(
            (
                point.work.operations,
                point.rates().unwrap().operations_per_s
            ),
            (150, 5.0)
        );
    }

    #[test]
    fn a_file_round_trips_and_a_damaged_one_yields_the_released_samples() {
        let (disk, mut charts) = (SimulatedDisk::new(0, 1 << 20), Charts::default());
        assert_eq!(Charts::load(&*disk), []);
        charts.record(&sample(3), START);
        Charts::save(&*disk, &charts.encoded()).unwrap();
        assert_eq!(Charts::load(&*disk), charts.select(ChartQuery::default()));
        disk.open(CHARTS).unwrap().write_at(&[b"\x7f"], 20).unwrap();
        disk.create(USED_SPACE)
            .unwrap()
            .write_at(&[b"\xff 1 2\n7300 3 4\n"], 0)
            .unwrap();
        let [((Period::Week, 7200), points)] = &Charts::load(&*disk)[..] else {
            panic!("expected one frame")
        };
        assert_eq!(points[0].1.space, Some((3, 4)));
    }
}
