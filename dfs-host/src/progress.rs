//! Progress of long work on stderr: a bar on a terminal, occasional lines elsewhere.
//!
//! A thread of its own does the reporting, so blocked work still shows its elapsed time.

use crate::settings::show_bytes;
use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::{
    io::{self, Read, Write},
    sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    thread,
    time::Duration,
};

/// Work that ends sooner prints no line.
const FIRST_LINE: Duration = Duration::from_secs(2);
/// Interval between further lines.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between redraws of a bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// The measure of some work.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// Items of similar cost, which allow an estimate of the time left.
    Items,
    /// Steps of unequal cost.
    Steps,
    /// Bytes.
    Bytes,
    /// Only the elapsed time is known.
    Time,
}

/// The display of one phase of work. Dropping it removes the bar.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    /// Closing this channel ends the thread that prints lines.
    _running: SyncSender<()>,
}

impl Progress {
    /// Starts a phase. Without a `total`, a terminal shows a counter instead of a bar.
    pub fn begin(label: impl Into<String>, unit: Unit, total: Option<u64>) -> Progress {
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr())
            .with_style(style(unit, total.is_some()))
            .with_message(label.into());
        let (running, ended) = sync_channel(0);
        if bar.is_hidden() {
            let bar = bar.clone();
            thread::spawn(move || {
                let mut pause = FIRST_LINE;
                while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                    // A closed stderr must not stop the work.
                    let _ = io::stderr().write_all(line(&bar, unit).as_bytes());
                    pause = LINE_INTERVAL;
                }
            });
        } else {
            bar.tick();
            bar.enable_steady_tick(REDRAW_INTERVAL);
        }
        Progress {
            bar,
            _running: running,
        }
    }

    /// Sets the completed amount. A total that proves too small grows with it.
    pub fn at(&self, done: u64) {
        self.at_least(done);
        self.bar.set_position(done);
    }

    /// Adds to the completed amount.
    pub fn more(&self, by: u64) {
        self.bar.inc(by);
        self.at_least(self.bar.position());
    }

    /// Raises the total, if there is one.
    pub fn at_least(&self, total: u64) {
        if self.bar.length().is_some_and(|known| known < total) {
            self.bar.set_length(total);
        }
    }

    /// Prints a line on stderr, above the bar.
    pub fn print(&self, line: &str) {
        // A closed stderr must not stop the work.
        let _ = self.bar.suspend(|| writeln!(io::stderr(), "{line}"));
    }

    /// Sets the remaining amount. A total that proves too small grows with it.
    pub fn left(&self, left: u64) {
        let total = self.bar.length().unwrap_or(0).max(left);
        self.bar.set_length(total);
        self.bar.set_position(total - left);
    }

    /// Names the current step.
    pub fn relabel(&self, label: &'static str) {
        self.bar.set_message(label);
    }

    /// Counts the bytes that are read from `source`.
    pub fn reading(&self, source: impl Read) -> impl Read {
        self.bar.wrap_read(source)
    }

    /// Whether a terminal shows a bar.
    pub fn is_drawn(&self) -> bool {
        !self.bar.is_hidden()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn style(unit: Unit, has_total: bool) -> ProgressStyle {
    let template = match (unit, has_total) {
        (Unit::Items, true) => "{msg} {wide_bar} {human_pos}/{human_len}, {elapsed}, {eta} left",
        (Unit::Steps, true) => "{msg} {wide_bar} {human_pos}/{human_len}, {elapsed}",
        (Unit::Bytes, true) => "{msg} {wide_bar} {bytes}/{total_bytes}, {elapsed}, {eta} left",
        (Unit::Items | Unit::Steps, false) => "{spinner} {msg}: {human_pos}, {elapsed}",
        (Unit::Bytes, false) => "{spinner} {msg}: {bytes}, {elapsed}",
        (Unit::Time, _) => "{spinner} {msg}: {elapsed}",
    };
    ProgressStyle::with_template(template).expect("a valid template")
}

fn line(bar: &ProgressBar, unit: Unit) -> String {
    let (label, seconds) = (bar.message(), bar.elapsed().as_secs());
    let show: fn(u64) -> String = match unit {
        Unit::Items | Unit::Steps => |number| HumanCount(number).to_string(),
        Unit::Bytes => show_bytes,
        Unit::Time => return format!("{label}: running for {seconds} s\n"),
    };
    let done = show(bar.position());
    match bar.length().map(show) {
        Some(total) => format!("{label}: {done} of {total} after {seconds} s\n"),
        None => format!("{label}: {done} after {seconds} s\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_grows_with_the_work() {
        let progress = Progress::begin("blocks", Unit::Items, Some(1000));
        let shows = |text| line(&progress.bar, Unit::Items).starts_with(text);
        progress.left(400);
        assert!(shows("blocks: 600 of 1,000 after"));
        progress.more(500);
        assert!(shows("blocks: 1,100 of 1,100 after"));
        progress.left(2000);
        assert!(shows("blocks: 0 of 2,000 after"));
    }

    #[test]
    fn bytes_are_counted_as_they_are_read() {
        let progress = Progress::begin("backup", Unit::Bytes, None);
        io::copy(&mut progress.reading(&[0; 1536][..]), &mut io::sink()).unwrap();
        assert!(line(&progress.bar, Unit::Bytes).starts_with("backup: 1.50 KiB after"));
    }
}
