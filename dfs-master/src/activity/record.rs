//! Accepts reports, and answers queries by mount, by minion and by directory.

use super::latest::{Latest, SENDERS_MAX};
use dfs_proto::{
    activity::{
        ActivityReport, DIRECTORIES_MAX, Load, MountLoad, Rates, SPAN_MIN, USERS_MAX, UserLoad,
        Users, Work,
    },
    change::PROGRAM_BYTES_MAX,
    id::{InodeId, MinionId, SessionId},
};
use parking_lot::Mutex;
use std::{cmp::Reverse, collections::BTreeMap, mem, time::Duration};

/// Reports are scaled to this span before they are summed. It is long so that rounding is harmless.
const COMMON_SPAN: Duration = Duration::from_secs(1000);

/// The charts count only this end of a longer report, so that the work of an outage makes no peak.
const RECENT: Duration = Duration::from_secs(10);

/// The activity during one leadership.
pub struct Activity {
    since: Duration,
    mounts: Mutex<Senders<SessionId>>,
    minions: Mutex<Senders<MinionId>>,
    users: Mutex<Latest<SessionId, Users>>,
}

/// The record of one kind of sender.
struct Senders<Sender> {
    latest: Latest<Sender>,
    /// The work since the last sample of the charts.
    unsampled: BTreeMap<Sender, Work>,
}

impl<Sender: Ord + Copy> Senders<Sender> {
    fn new() -> Self {
        Senders {
            latest: Latest::default(),
            unsampled: BTreeMap::new(),
        }
    }

    fn note(&mut self, sender: Sender, mut report: ActivityReport, uptime: Duration) {
        if report.span >= SPAN_MIN {
            if self.unsampled.len() < SENDERS_MAX || self.unsampled.contains_key(&sender) {
                let recent = report.work.scaled(report.span, report.span.min(RECENT));
                *self.unsampled.entry(sender).or_default() += recent;
            }
            report.directories.truncate(DIRECTORIES_MAX);
            report.directories.shrink_to_fit();
            self.latest.insert(sender, report.span, report, uptime);
        }
    }
}

impl Activity {
    /// Begins an empty record.
    pub fn new(now: Duration) -> Activity {
        Activity {
            since: now,
            mounts: Mutex::new(Senders::new()),
            minions: Mutex::new(Senders::new()),
            users: Mutex::default(),
        }
    }

    /// Records the report of an open session.
    pub fn note_mount(&self, session: SessionId, report: ActivityReport, now: Duration) {
        self.mounts.lock().note(session, report, self.uptime(now));
    }

    /// Records the report of a registered minion.
    pub fn note_minion(&self, minion: MinionId, report: ActivityReport, now: Duration) {
        self.minions.lock().note(minion, report, self.uptime(now));
    }

    /// Records the busiest users of a session.
    pub fn note_users(&self, session: SessionId, mut users: Users, now: Duration) {
        users.busiest.truncate(USERS_MAX);
        users.busiest.shrink_to_fit();
        for (_, name) in users.busiest.iter_mut().flat_map(|one| &mut one.process) {
            *name = name.chars().take(PROGRAM_BYTES_MAX).collect();
        }
        self.users.lock().insert(session, users.span, users, now);
    }

    /// Sums the users of these mounts, with the busiest first.
    pub fn users(&self, mounts: &[MountLoad], now: Duration) -> Vec<UserLoad> {
        let mut shares: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for mount in mounts {
            let report = self.users.lock().get(mount.session, now).cloned();
            let Users { span, busiest } = report.unwrap_or_default();
            for user in busiest {
                let share = (user.work.scaled(span, COMMON_SPAN), mount, user.process);
                shares.entry(user.uid).or_default().push(share);
            }
        }
        let mut users = Vec::from_iter(shares.into_iter().filter_map(|(uid, shares)| {
            let mut sum = Work::default();
            shares.iter().for_each(|(work, ..)| sum += *work);
            let (_, mount, process) = shares.iter().max_by_key(|(work, ..)| work.weight())?;
            Some(UserLoad {
                uid,
                rates: sum.rates(COMMON_SPAN),
                mounts: shares.len() as u64,
                host: mount.host.clone(),
                process: process.clone(),
            })
        }));
        users.sort_by(|a, b| b.rates.weight().total_cmp(&a.rates.weight()));
        users.truncate(USERS_MAX);
        users
    }

    /// A session's load; `None` without a recent report.
    pub fn mount(&self, session: SessionId, now: Duration) -> Option<Load> {
        self.mounts.lock().latest.load(session, self.uptime(now))
    }

    /// A minion's load; `None` without a recent report.
    pub fn minion(&self, minion: MinionId, now: Duration) -> Option<Load> {
        self.minions.lock().latest.load(minion, self.uptime(now))
    }

    /// Sums the reports of sessions: in all, and by directory with the busiest first. The ids of the
    /// directories are unchecked.
    pub fn sum(
        &self,
        sessions: impl IntoIterator<Item = SessionId>,
        now: Duration,
    ) -> (Rates, Vec<(InodeId, Rates)>) {
        let mut total = Work::default();
        let mut directories: BTreeMap<InodeId, Work> = BTreeMap::new();
        for session in sessions {
            // One lock for each session, so that a long sum delays no renewal.
            let mounts = self.mounts.lock();
            if let Some(report) = mounts.latest.get(session, self.uptime(now)) {
                let common = |work: Work| work.scaled(report.span, COMMON_SPAN);
                total += common(report.work);
                for (directory, work) in &report.directories {
                    *directories.entry(*directory).or_default() += common(*work);
                }
            }
        }
        let mut directories = Vec::from_iter(directories);
        directories.sort_by_key(|(_, work)| Reverse(work.weight()));
        let rated = |(directory, work): (InodeId, Work)| (directory, work.rates(COMMON_SPAN));
        let directories = directories.into_iter().map(rated).collect();
        (total.rates(COMMON_SPAN), directories)
    }

    /// Returns the work of each mount and each minion since the previous call.
    pub fn take_work(&self) -> (BTreeMap<SessionId, Work>, BTreeMap<MinionId, Work>) {
        let mounts = mem::take(&mut self.mounts.lock().unsampled);
        (mounts, mem::take(&mut self.minions.lock().unsampled))
    }

    fn uptime(&self, now: Duration) -> Duration {
        now.saturating_sub(self.since)
    }
}
