//! The leader's state of one open session.

use dfs_proto::{id::InodeId, session::Event, timing::Timing};
use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};
use tokio::sync::watch;

/// Maximum queued events per session; on overflow the session invalidates its whole cache instead.
pub(super) const EVENTS_MAX: usize = 10_000;

pub(super) struct SessionEntry {
    /// Its end is proposed, and not yet applied (M7).
    pub(super) is_ending: bool,
    /// It caches only for a short lease after each renewal.
    pub(super) has_short_leases: bool,
    /// It uses all leases only for a brief term. The log does not record that.
    pub(super) is_brief: bool,
    /// It has a reply confirmed unless its lease covers the reply (M1).
    pub(super) checks_replies: bool,
    pub(super) renewed: Duration,
    /// The part of the lease wait that had passed at the election (M6). A renewal ends it.
    pub(super) waited: Duration,
    /// Whether the log may have the session as dormant.
    pub(super) dormant: bool,
    /// Whether the log may have the session as lapsed.
    pub(super) may_have_lapsed: bool,
    /// The event that voids the caches of which this leader has no record.
    pub(super) forgets_at: u64,
    /// The oldest recall of a write lease that a request waits for, and since when.
    pub(super) awaited: Option<(u64, Duration)>,
    /// Whether the session is new, or has reported its log position to this leader.
    pub(super) known: watch::Sender<bool>,
    /// Whether the session has committed its writes from earlier epochs.
    pub(super) committed: bool,
    /// Files that other sessions began to write before this one had committed.
    pub(super) overtaken: BTreeSet<InodeId>,
    /// Whether the session has also invalidated its cache from earlier epochs.
    pub(super) confirmed: bool,
    /// Unacknowledged events with their numbers, oldest first.
    pub(super) events: VecDeque<(u64, Event)>,
    pub(super) last: watch::Sender<u64>,
    /// The last event acknowledged.
    pub(super) heard: watch::Sender<u64>,
}

impl SessionEntry {
    pub(super) fn is_dormant(&self, timing: Timing, now: Duration) -> bool {
        self.dormant && now.saturating_sub(self.renewed) >= timing.session
    }

    pub(super) fn awaited_since(&self) -> Option<Duration> {
        let (number, since) = self.awaited?;
        (*self.heard.borrow() < number).then_some(since)
    }

    pub(super) fn push(&mut self, event: Event) -> u64 {
        let number = *self.last.borrow() + 1;
        if self.events.len() >= EVENTS_MAX {
            self.events.clear();
            self.events.push_back((number, Event::ForgetAll));
        }
        // Only the newest roster matters.
        if matches!(event, Event::Roster(_)) {
            self.events
                .retain(|(_, older)| !matches!(older, Event::Roster(_)));
        }
        self.events.push_back((number, event));
        self.last.send_replace(number);
        number
    }
}
