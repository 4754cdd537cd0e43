//! Counters of a master, for status and measurements.

use dfs_host::monitor::{Histogram, Latencies, Timer};
use dfs_proto::{id::SessionId, log::StandbyReply};
use std::{
    collections::BTreeMap,
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

/// Calls are counted for at most this many of the newest sessions.
const SESSIONS_MAX: usize = 1000;

dfs_host::operations! {
    /// The calls and changes of a session.
    pub enum Verb {
        Events = "events",
        Committed = "committed",
        Lookup = "lookup",
        Parent = "parent",
        Getattr = "getattr",
        View = "view",
        Claim = "claim",
        GrantSpace = "grant_space",
        Locate = "locate",
        Unsynced = "unsynced",
        Readdir = "readdir",
        Past = "past",
        Readlink = "readlink",
        Getxattr = "getxattr",
        Listxattr = "listxattr",
        ReportBad = "report_bad",
        TestLock = "test_lock",
        AwaitLock = "await_lock",
        Make = "make",
        Link = "link",
        Unlink = "unlink",
        Rmdir = "rmdir",
        Rename = "rename",
        Setattr = "setattr",
        Setxattr = "setxattr",
        Removexattr = "removexattr",
        Open = "open",
        Close = "close",
        Allocate = "allocate",
        Commit = "commit",
        Seal = "seal",
        Fallocate = "fallocate",
        CloneRange = "clone_range",
        Lock = "lock",
        Unlock = "unlock",
        Access = "access",
        Locks = "locks",
        Sync = "sync",
        EndSession = "end_session",
        LeaseIds = "lease_ids",
        Batch = "batch",
        Acquire = "acquire",
        Survey = "survey",
    }
}

/// Counters since the master's start.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The charts of the console, which also cover earlier starts.
    pub charts: parking_lot::Mutex<crate::charts::Charts>,
    /// Syncs of the log.
    pub log_syncs: Histogram,
    /// Entries appended to the log.
    pub log_entries: AtomicU64,
    /// Commands in those entries.
    pub commands: AtomicU64,
    /// Replies to standby minions that carried new data.
    pub standby_answers: AtomicU64,
    /// Log bytes in those replies.
    pub standby_log_bytes: AtomicU64,
    /// Leaderships that this master has served.
    pub leaderships: AtomicU64,
    /// Calls by session.
    pub calls: Calls,
    /// The latency of calls, except long polls.
    pub latencies: Latencies<Verb>,
    /// The URL of the page, once HTTP is served.
    pub page: OnceLock<String>,
}

/// Call counts by session and method name.
#[derive(Debug, Default)]
pub struct Calls(Mutex<BTreeMap<SessionId, BTreeMap<&'static str, u64>>>);

impl Calls {
    /// Counts one call.
    pub fn add(&self, session: SessionId, name: &'static str) {
        let mut calls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *calls.entry(session).or_default().entry(name).or_default() += 1;
        if calls.len() > SESSIONS_MAX {
            // Session ids increase, so the first session is the oldest.
            calls.pop_first();
        }
    }

    /// Returns a session's call counts since the master's start.
    pub fn of(&self, session: SessionId) -> BTreeMap<String, u64> {
        let calls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let of_it = calls.get(&session).into_iter().flatten();
        of_it
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect()
    }
}

impl Metrics {
    /// Starts to time a call. A long poll waits on purpose, so it gets no timer.
    pub fn time(&self, verb: Verb) -> Option<Timer<'_>> {
        let is_poll = matches!(verb, Verb::Events | Verb::AwaitLock);
        (!is_poll).then(|| self.latencies.start(verb))
    }

    /// Counts a reply to a standby minion.
    pub fn note_standby(&self, answer: &StandbyReply) {
        Metrics::add(&self.standby_answers, 1);
        if let StandbyReply::Log { bytes, .. } = answer {
            Metrics::add(&self.standby_log_bytes, bytes.0.len());
        }
    }

    /// Adds to a counter.
    pub fn add(counter: &AtomicU64, count: usize) {
        counter.fetch_add(count as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_for_the_newest_sessions() {
        let calls = Calls::default();
        for _ in 0..3 {
            calls.add(SessionId(1), "lookup");
        }
        calls.add(SessionId(1), "open");
        let counted = [("lookup".to_owned(), 3), ("open".to_owned(), 1)];
        assert_eq!(calls.of(SessionId(1)), BTreeMap::from(counted));
        for session in 2..=SESSIONS_MAX as u64 + 1 {
            calls.add(SessionId(session), "lookup");
        }
        assert_eq!(calls.of(SessionId(1)), BTreeMap::new());
        assert_eq!(calls.of(SessionId(2)).len(), 1);
    }
}
