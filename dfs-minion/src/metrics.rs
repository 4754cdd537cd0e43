//! Counts the appends, syncs and reads that a minion serves to clients and other minions.

use dfs_host::monitor::{Counter, Counters, Latencies, Operation, Scrape};
use dfs_proto::activity::Work;

dfs_host::operations! {
    /// The calls that carry or sync file data.
    pub(crate) enum Verb {
        Append = "append",
        Sync = "sync",
        Read = "read",
    }
}

/// Counters since the minion's start.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    latencies: Latencies<Verb>,
    errors: Counters<Verb>,
    pub(crate) read_bytes: Counter,
    pub(crate) written_bytes: Counter,
    pub(crate) decoded_reads: Counter,
}

impl Metrics {
    /// Runs a call, and records its latency and failure.
    pub(crate) async fn time<T, E>(
        &self,
        verb: Verb,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let _timer = self.latencies.start(verb);
        let outcome = call.await;
        if outcome.is_err() {
            self.errors.of(verb).inc();
        }
        outcome
    }

    /// The number of unanswered calls.
    pub(crate) fn in_flight(&self) -> u64 {
        self.latencies.in_flight()
    }

    /// The totals of all calls.
    pub(crate) fn work(&self) -> Work {
        let counts = Verb::ALL
            .iter()
            .map(|verb| self.latencies.of(*verb).count());
        Work {
            operations: counts.sum(),
            micros: self.latencies.micros(),
            read_bytes: self.read_bytes.get(),
            written_bytes: self.written_bytes.get(),
        }
    }

    /// Adds the counters to a scrape.
    pub(crate) fn measure(&self, scrape: &mut Scrape<'_>) {
        scrape.latencies(
            "dfs_minion_operation_duration_seconds",
            "Latency of calls; an append includes the rest of its chain.",
            &self.latencies,
        );
        scrape.counters(
            "dfs_minion_operation_errors_total",
            "Calls that failed.",
            |verb| self.errors.of(verb).get(),
        );
        scrape.gauge(
            "dfs_minion_operations_in_flight",
            "Unanswered calls.",
            self.in_flight(),
        );
        scrape.counter(
            "dfs_minion_read_bytes_total",
            "Bytes sent to readers, including other minions.",
            self.read_bytes.get(),
        );
        scrape.counter(
            "dfs_minion_written_bytes_total",
            "Bytes of acknowledged appends.",
            self.written_bytes.get(),
        );
        scrape.counter(
            "dfs_minion_decoded_reads_total",
            "Ranges of a shard that were decoded from other shards, also for repairs.",
            self.decoded_reads.get(),
        );
    }
}
