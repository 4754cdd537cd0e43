//! Counts a mount's requests, bytes and errors, and finds its busiest directories and users in bounded
//! memory.
//!
//! A request that is answered from memory takes only microseconds, so it is counted but not timed.

use crate::caches::References;
use dfs_client::Program;
use dfs_host::{
    monitor::{Counter, Counters, Latencies, Operation, Scrape},
    procfs,
};
use dfs_proto::{
    activity::{DIRECTORIES_MAX, USERS_MAX, UserWork, Work},
    id::InodeId,
};
use parking_lot::Mutex;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    mem,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// Counters since the mount's start.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// The URL at which the metrics are served.
    pub(crate) url: OnceLock<String>,
    /// The earlier processes of this mount.
    pub(crate) lineage: OnceLock<dfs_proto::mount::Lineage>,
    /// The work since the last activity report.
    pub(crate) directories: Directories,
    pub(crate) users: Users,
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

/// A request of the kernel.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// The operation.
    pub(crate) verb: Verb,
    /// The target inode.
    pub(crate) inode: InodeId,
}

dfs_host::operations! {
    /// The operations that may need the cluster.
    pub(crate) enum Verb {
        Lookup = "lookup",
        LookupById = "lookup_by_id",
        Getattr = "getattr",
        Setattr = "setattr",
        Readlink = "readlink",
        Mknod = "mknod",
        Mkdir = "mkdir",
        Symlink = "symlink",
        Link = "link",
        Unlink = "unlink",
        Rmdir = "rmdir",
        Rename = "rename",
        Open = "open",
        Create = "create",
        Read = "read",
        Write = "write",
        Flush = "flush",
        Fsync = "fsync",
        Lseek = "lseek",
        Fallocate = "fallocate",
        CopyFileRange = "copy_file_range",
        Readdir = "readdir",
        Readdirplus = "readdirplus",
        Fsyncdir = "fsyncdir",
        Statfs = "statfs",
        Getxattr = "getxattr",
        Setxattr = "setxattr",
        Listxattr = "listxattr",
        Removexattr = "removexattr",
        Getlk = "getlk",
        Lock = "lock",
        Unlock = "unlock",
    }
}

/// At this many entries, the less busy half is evicted.
const COUNTED_MAX: usize = 512;

/// Work by directory.
#[derive(Debug, Default)]
pub(crate) struct Directories {
    /// Knows the directory of each file. The adapter maintains it.
    pub(crate) references: Arc<References>,
    counted: Mutex<BTreeMap<InodeId, Work>>,
}

impl Directories {
    /// Updates the work of a directory, or of the directory of a file.
    fn count(&self, inode: InodeId, update: impl FnOnce(&mut Work)) {
        let directory = self.references.directory_of(inode).unwrap_or(inode);
        let mut counted = self.counted.lock();
        make_room(&mut counted, |work| *work);
        update(counted.entry(directory).or_default());
    }

    /// Returns the busiest directories, and begins a new count.
    pub(crate) fn take(&self) -> Vec<(InodeId, Work)> {
        let counted = mem::take(&mut *self.counted.lock());
        busiest(counted, DIRECTORIES_MAX, |work| *work)
    }
}

/// Evicts the less busy half of a full map.
fn make_room<K: Ord, V>(counted: &mut BTreeMap<K, V>, work: fn(&V) -> Work) {
    if counted.len() >= COUNTED_MAX {
        *counted = BTreeMap::from_iter(busiest(mem::take(counted), COUNTED_MAX / 2, work));
    }
}

fn busiest<K, V>(counted: BTreeMap<K, V>, most: usize, work: fn(&V) -> Work) -> Vec<(K, V)> {
    let mut all = Vec::from_iter(counted);
    all.sort_by_key(|(_, one)| Reverse(work(one).weight()));
    all.truncate(most);
    all
}

/// Work by user.
#[derive(Debug, Default)]
pub(crate) struct Users(Mutex<BTreeMap<u32, Share>>);

#[derive(Debug, Default)]
struct Share {
    work: Work,
    /// The thread with the majority of the requests, if there is one (Boyer-Moore), and its lead.
    busiest: (u32, u64),
    /// The thread of the last request.
    latest: u32,
}

impl Users {
    /// Adds work of the present caller. The kernel's writeback has none.
    fn count(&self, work: Work) {
        let Some(caller) = Program::current().filter(|one| (one.id, one.uid) != (0, 0)) else {
            return;
        };
        let mut counted = self.0.lock();
        make_room(&mut counted, |share| share.work);
        let share = counted.entry(caller.uid).or_default();
        share.work += work;
        share.latest = caller.id;
        share.busiest = match share.busiest {
            (thread, lead) if thread == caller.id || lead == 0 => (caller.id, lead + 1),
            (thread, lead) => (thread, lead - 1),
        };
    }

    /// Returns the busiest users, and begins a new count.
    pub(crate) fn take(&self) -> Vec<UserWork> {
        let counted = mem::take(&mut *self.0.lock());
        let users = busiest(counted, USERS_MAX, |share| share.work).into_iter();
        Vec::from_iter(users.map(|(uid, share)| UserWork {
            uid,
            work: share.work,
            process: process(share.busiest.0).or_else(|| process(share.latest)),
        }))
    }
}

/// The id and name of a thread's process.
fn process(thread: u32) -> Option<(u32, String)> {
    let status = procfs::read(thread, "status")?;
    let pid = procfs::status_field(&status, "Tgid").parse().ok()?;
    Some((pid, procfs::read(pid, "comm")?.trim_end().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_directory_stands_out_during_a_walk_of_a_large_tree() {
        let (directories, busy) = (Directories::default(), InodeId(u64::MAX));
        for walked in 0..10_000 {
            directories.count(InodeId(walked), |work| work.operations += 3);
            directories.count(busy, |work| work.operations += 1);
            assert!(directories.counted.lock().len() <= COUNTED_MAX);
        }
        let found = directories.take();
        assert_eq!((found[0].0, found[0].1.operations), (busy, 10_000));
        assert_eq!(found.len(), DIRECTORIES_MAX);
        assert_eq!(directories.take(), []);
    }
}
