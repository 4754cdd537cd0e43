//! Composes the mount's activity reports for the master.

use crate::requests::answer::Answers;
use dfs_client::{ActivitySource, Dfs};
use dfs_host::clock::Clock;
use dfs_proto::activity::{ActivityReport, Reporter, Users, Waiting};
use parking_lot::Mutex;
use std::{mem, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// The pause between two reports of the users.
const USERS_INTERVAL: Duration = Duration::from_secs(2);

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

/// Reports the busiest users until it is dropped. An idle mount sends one empty report.
pub(super) async fn report_users(dfs: Dfs, answers: Answers) {
    let (mut since, mut was_idle) = (Instant::now(), true);
    loop {
        sleep(USERS_INTERVAL).await;
        let span = mem::replace(&mut since, Instant::now()).elapsed();
        let busiest = answers.metrics.users.take();
        if !mem::replace(&mut was_idle, busiest.is_empty()) || !busiest.is_empty() {
            dfs.report_users(Users { span, busiest }).await;
        }
    }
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
