//! Composes the mount's activity reports for the master.

use crate::answer::Answers;
use dfs_client::{ActivitySource, Dfs};
use dfs_host::clock::Clock;
use dfs_proto::activity::{ActivityReport, Reporter, Waiting};
use parking_lot::Mutex;
use std::sync::Arc;

struct Activity {
    dfs: Dfs,
    answers: Answers,
    clock: Arc<dyn Clock>,
    reporter: Mutex<Reporter>,
}

/// Reports until the result is dropped.
pub(super) fn start(
    dfs: &Dfs,
    answers: &Answers,
    clock: Arc<dyn Clock>,
) -> Arc<dyn ActivitySource> {
    let source: Arc<dyn ActivitySource> = Arc::new(Activity {
        dfs: dfs.clone(),
        answers: answers.clone(),
        reporter: Mutex::new(Reporter::new(clock.monotonic())),
        clock,
    });
    dfs.report_activity(&source);
    source
}

impl ActivitySource for Activity {
    fn report(&self) -> Option<ActivityReport> {
        let Answers { board, metrics, .. } = &self.answers;
        let now = self.clock.monotonic();
        let mut report = self.reporter.lock().due(now, || metrics.work())?;
        report.directories = metrics.directories.take();
        report.waiting = Waiting {
            operations: board.len() as u64,
            longest: board.read(1).pop().map(|(age, _)| age).unwrap_or_default(),
            unsent_bytes: self.dfs.dirty_bytes(),
        };
        Some(report)
    }
}
