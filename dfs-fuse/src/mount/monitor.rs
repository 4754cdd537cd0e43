//! Serves a mount's metrics over HTTP. A scrape needs neither the master nor the mount point.

use super::options;
use crate::{metrics::Verb, requests::answer::Answers, settings::Settings};
use dfs_client::Dfs;
use dfs_host::{
    monitor::{Endpoint, EndpointError, Scrape, Site},
    task,
};
use dfs_proto::wire::{Address, Keyring};
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;

/// The default port, for a mount that uses TCP.
const PORT: u16 = 7482;

/// Binds the address for metrics, if the mount has one.
pub(super) async fn open(
    settings: &Settings,
    keyring: &Keyring,
) -> Result<Option<Endpoint>, EndpointError> {
    let setting = options::metrics(&settings.options).or_else(|| settings.metrics.clone());
    let is_tcp = |master: &String| matches!(master.parse(), Ok(Address::Tcp(_)));
    // After `dfs init`, the mount beside the master uses its socket, but reaches minions over TCP.
    let uses_tcp = settings.master.iter().any(is_tcp) || keyring.principal().is_some();
    let default_port = uses_tcp.then_some(PORT);
    Endpoint::open(setting.as_ref(), default_port).await
}

/// Serves until the handle is dropped.
pub(super) fn serve(endpoint: Endpoint, dfs: &Dfs, answers: &Answers) -> AbortOnDropHandle<()> {
    answers
        .metrics
        .url
        .get_or_init(|| endpoint.url() + "metrics");
    let monitor = Monitor {
        dfs: dfs.clone(),
        answers: answers.clone(),
    };
    AbortOnDropHandle::new(task::spawn(endpoint.serve(Arc::new(monitor))))
}

struct Monitor {
    dfs: Dfs,
    answers: Answers,
}

impl Site for Monitor {
    fn measure(&self, scrape: &mut Scrape<'_>) {
        self.answers.metrics.measure(scrape);
        crate::caches::kernel::measure(scrape);
        let lineage = self
            .answers
            .metrics
            .lineage
            .get()
            .cloned()
            .unwrap_or_default();
        scrape.counter(
            "dfs_mount_handovers",
            "Reloads of the mount's program.",
            lineage.handovers,
        );
        scrape.counter(
            "dfs_mount_crashes",
            "Unexpected ends of the serving process.",
            lineage.crashes,
        );
        scrape.counter(
            "dfs_mount_lost_files",
            "Files that lost written bytes in a crash.",
            lineage.lost_files,
        );
        scrape.gauge(
            "dfs_mount_journal_valid",
            "1 if the mount can survive a reload or a crash.",
            u64::from(self.dfs.journal().is_valid()),
        );
        let pending = self.answers.board.read(usize::MAX);
        let oldest = pending
            .iter()
            .find(|(_, request)| request.verb != Verb::Lock);
        scrape.gauge(
            "dfs_mount_operations_in_flight",
            "Unanswered requests.",
            pending.len(),
        );
        scrape.gauge(
            "dfs_mount_longest_wait_seconds",
            "Age of the oldest unanswered request, except lock waits.",
            oldest.map_or(0.0, |(age, _)| age.as_secs_f64()),
        );
        scrape.gauge(
            "dfs_mount_dirty_bytes",
            "Memory held by uncommitted writes.",
            self.dfs.dirty_bytes(),
        );
    }
}
