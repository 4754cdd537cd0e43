//! The benchmark's results beside the normal figures, as text and as JSON.

use super::{
    scratch::Sample,
    workloads::{WORKLOADS, Workload},
};
use crate::shared::text::{Table, thousands};
use indicatif::HumanFloatCount;
use serde_json::{Value, json};

/// Rates within this factor of the reference are normal. One machine varies by two between days.
const TOLERANCE: f64 = 3.0;

const METHOD: &str = "\
Normal is dfs with three copies on one machine with two cores and a fast disk.
A third to three times that rate counts as normal. One thread does all the work.
Small files have 4 KiB, which dfs stores on the master; they are not synced.
The kernel's cache is emptied for each file before it is read. The mount and the
minions may still have the data in memory, so older files can be slower to read.";

const ADVICE: &str = "\
Slower rows are expected on hard disks and on networks of 1 Gbit/s (110 MiB/s).
Otherwise, `dfs status` shows faults and repairs, and `dfs top` shows other load.";

/// Only the packages' profile aborts on a panic.
const BUILD: &str = match cfg!(panic = "abort") {
    true => "",
    false => {
        "\
This is the quick build of dfs, which can be half as fast as the packages.
Measure a package instead, or `cargo install --profile dist`.\n\n"
    }
};

pub(super) struct Report {
    pub(super) directory: String,
    pub(super) is_dfs: bool,
    /// One sample for each workload, in their order.
    pub(super) samples: Vec<Sample>,
}

struct Row {
    workload: &'static Workload,
    sample: Sample,
}

impl Row {
    fn rate(&self) -> f64 {
        self.sample.count as f64 / self.sample.took.as_secs_f64()
    }

    fn verdict(&self) -> &'static str {
        match self.rate() / f64::from(self.workload.normal) {
            ratio if ratio < 1.0 / TOLERANCE => "slower",
            ratio if ratio > TOLERANCE => "faster",
            _ => "normal",
        }
    }
}

impl Report {
    fn rows(&self) -> impl Iterator<Item = Row> {
        WORKLOADS
            .iter()
            .zip(&self.samples)
            .map(|(workload, &sample)| Row { workload, sample })
    }

    pub(super) fn text(&self) -> String {
        let mut table = Table::new(&["TEST", "HERE", "NORMAL", "UNIT", "VERDICT"]);
        for row in self.rows() {
            let rate = match row.rate() {
                low @ ..10.0 => format!("{low:.1}"),
                rate => HumanFloatCount(rate.round()).to_string(),
            };
            let Workload {
                label,
                unit,
                normal,
                ..
            } = *row.workload;
            let cells = [label, &rate, &thousands(normal.into()), unit, row.verdict()];
            table.line(cells.map(str::to_owned).into());
        }
        let slower = self.rows().filter(|row| row.verdict() == "slower").count();
        let (summary, advice) = match slower {
            _ if !self.is_dfs => ("is not in a dfs mount".to_owned(), String::new()),
            0 => (
                "has at least normal speed in all tests".to_owned(),
                String::new(),
            ),
            _ => (
                format!(
                    "is slower than normal in {slower} of {} tests",
                    WORKLOADS.len()
                ),
                format!("{ADVICE}\n\n"),
            ),
        };
        format!(
            "{} {summary}.\n\n{}\n{advice}{BUILD}{METHOD}\nThe large file had {} MiB, and its write includes fsync.",
            self.directory,
            table.render(),
            thousands(self.samples[0].count),
        )
    }

    pub(super) fn json(&self) -> Value {
        let result = |row: Row| {
            json!({
                "test": row.workload.key,
                "rate": row.rate(),
                "normal": row.workload.normal,
                "unit": row.workload.unit,
                "verdict": row.verdict(),
                "count": row.sample.count,
                "seconds": row.sample.took.as_secs_f64(),
            })
        };
        let results: Vec<Value> = self.rows().map(result).collect();
        json!({
            "directory": self.directory,
            "dfs": self.is_dfs,
            "quick_build": !BUILD.is_empty(),
            "results": results,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_a_rate_far_below_normal_gets_advice() {
        let text = |seconds| {
            let sample = |workload: Workload| Sample {
                count: workload.normal.into(),
                took: Duration::from_secs(seconds),
            };
            Report {
                directory: "/a".to_owned(),
                is_dfs: true,
                samples: WORKLOADS.map(sample).into(),
            }
            .text()
        };
        assert!(text(2).starts_with("/a has at least normal speed") && !text(2).contains(ADVICE));
        assert!(
            text(4).starts_with("/a is slower than normal in 8 of 8") && text(4).contains(ADVICE)
        );
    }
}
