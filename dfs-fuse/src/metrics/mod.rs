//! Counts a mount's requests, bytes and errors.
//!
//! A request that is answered from memory takes only microseconds, so it is counted but not timed.

mod directories;
mod request;
mod users;

pub(crate) use request::{Request, Verb};

use dfs_host::monitor::{Counter, Counters, Latencies, Operation, Scrape};
use dfs_proto::activity::Work;
use directories::Directories;
use std::{sync::OnceLock, time::Duration};

/// Counters since the mount's start.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// The URL at which the metrics are served.
    pub(crate) url: OnceLock<String>,
    /// The earlier processes of this mount.
    pub(crate) lineage: OnceLock<dfs_proto::mount::Lineage>,
    /// The work since the last activity report.
    pub(crate) directories: Directories,
    pub(crate) users: users::Users,
    hits: Counters<Verb>,
    latencies: Latencies<Verb>,
    io_errors: Counters<Verb>,
    /// Requests with an error from memory, and lock waits, whose duration other programs decide.
    untimed: Counters<Verb>,
    read_bytes: Counter,
    written_bytes: Counter,
}

impl Metrics {
    /// Adds a request's work to its directory and its user.
    fn count(&self, request: Request, fill: impl FnOnce(&mut Work)) {
        let mut work = Work::default();
        fill(&mut work);
        self.directories.count(request.inode, |sum| *sum += work);
        self.users.count(work);
    }

    /// Counts a request that was answered from a cache.
    pub(crate) fn hit(&self, request: Request) {
        self.hits.of(request.verb).inc();
        self.count(request, |work| work.operations += 1);
    }

    /// Counts a hit of a read or write together with its bytes, which halves the locking.
    pub(crate) fn data_hit(&self, request: Request, bytes: u64) {
        self.hits.of(request.verb).inc();
        self.count(request, |work| {
            let (total, share) = match request.verb {
                Verb::Read => (&self.read_bytes, &mut work.read_bytes),
                _ => (&self.written_bytes, &mut work.written_bytes),
            };
            total.inc_by(bytes);
            *share += bytes;
            work.operations += 1;
        });
    }

    /// Counts a request that ran as a task.
    pub(crate) fn record(&self, request: Request, elapsed: Duration) {
        self.latencies.of(request.verb).observe(elapsed);
        self.count(request, |work| {
            work.operations += 1;
            work.micros += u64::try_from(elapsed.as_micros()).unwrap_or_default();
        });
    }

    /// Counts a request that is neither a hit nor timed.
    pub(crate) fn untimed(&self, request: Request) {
        self.untimed.of(request.verb).inc();
        self.count(request, |work| work.operations += 1);
    }

    /// Marks a counted request as failed with EIO.
    pub(crate) fn io_error(&self, request: Request) {
        self.io_errors.of(request.verb).inc();
    }

    /// Adds the bytes of a successful read.
    pub(crate) fn read(&self, request: Request, bytes: u64) {
        self.read_bytes.inc_by(bytes);
        self.count(request, |work| work.read_bytes += bytes);
    }

    /// Adds the bytes of a successful write.
    pub(crate) fn written(&self, request: Request, bytes: u64) {
        self.written_bytes.inc_by(bytes);
        self.count(request, |work| work.written_bytes += bytes);
    }

    fn operations(&self, verb: Verb) -> u64 {
        self.hits.of(verb).get() + self.untimed.of(verb).get() + self.latencies.of(verb).count()
    }

    /// The totals of all operations.
    pub(crate) fn work(&self) -> Work {
        Work {
            operations: Verb::ALL.iter().map(|verb| self.operations(*verb)).sum(),
            micros: self.latencies.micros(),
            read_bytes: self.read_bytes.get(),
            written_bytes: self.written_bytes.get(),
        }
    }

    /// Adds the counters to a scrape.
    pub(crate) fn measure(&self, scrape: &mut Scrape<'_>) {
        scrape.counters(
            "dfs_mount_operations_total",
            "Requests of the kernel.",
            |verb| self.operations(verb),
        );
        scrape.counters(
            "dfs_mount_cache_hits_total",
            "Requests answered at once from memory.",
            |verb| self.hits.of(verb).get(),
        );
        scrape.latencies(
            "dfs_mount_operation_duration_seconds",
            "Latency of requests, except cache hits and lock waits.",
            &self.latencies,
        );
        scrape.counters(
            "dfs_mount_io_errors_total",
            "Requests that failed with EIO.",
            |verb| self.io_errors.of(verb).get(),
        );
        scrape.counter(
            "dfs_mount_read_bytes_total",
            "Bytes that the kernel read.",
            self.read_bytes.get(),
        );
        scrape.counter(
            "dfs_mount_written_bytes_total",
            "Bytes that the kernel wrote.",
            self.written_bytes.get(),
        );
    }
}
