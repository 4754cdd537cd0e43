//! Progress of `dfs check` on stderr: a bar on a terminal, periodic lines otherwise.

use crate::text::thousands;
use indicatif::{ProgressBar, ProgressStyle};
use std::{io::IsTerminal, time::Duration};
use tokio::time::Instant;

/// Interval between progress lines.
const LINES: Duration = Duration::from_secs(10);

/// Progress of one phase of a check.
pub(super) struct Progress {
    what: &'static str,
    bar: Option<ProgressBar>,
    done: u64,
    of: u64,
    printed_at: Instant,
}

impl Progress {
    /// Starts a phase.
    pub(super) fn begin(what: &'static str, of: u64) -> Progress {
        Progress::of(what, of, " (left: {eta})")
    }

    /// Starts a phase without a time estimate.
    pub(super) fn begin_waiting(what: &'static str, of: u64) -> Progress {
        Progress::of(what, of, "")
    }

    fn of(what: &'static str, of: u64, eta: &str) -> Progress {
        let bar = std::io::stderr().is_terminal().then(|| {
            let template =
                format!("{{msg}} {{wide_bar}} {{human_pos}}/{{human_len}} {{elapsed}}{eta}");
            let style = ProgressStyle::with_template(&template).expect("a valid template");
            ProgressBar::new(of).with_style(style).with_message(what)
        });
        if bar.is_none() {
            eprintln!("{what}: {} to check", thousands(of));
        }
        let printed_at = Instant::now();
        Progress {
            what,
            bar,
            done: 0,
            of,
            printed_at,
        }
    }

    /// Sets the number of completed items.
    pub(super) fn at(&mut self, done: u64) {
        self.done = done;
        // Items created since the start are checked too.
        self.of = self.of.max(done);
        match &self.bar {
            Some(bar) => {
                bar.set_length(self.of);
                bar.set_position(done);
            }
            None if self.printed_at.elapsed() >= LINES => {
                self.printed_at = Instant::now();
                let (what, done, of) = (self.what, thousands(done), thousands(self.of));
                eprintln!("{what}: {done} of {of}");
            }
            None => {}
        }
    }

    /// Adds to the number of completed items.
    pub(super) fn more(&mut self, by: u64) {
        self.at(self.done + by);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
