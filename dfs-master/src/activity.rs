//! The master's record of the activity that mounts and minions report, and its answers to `dfs top`.
//!
//! The record is soft state of bounded size. It serves only for display, so a false report can
//! influence no decision.

#[cfg(test)]
mod activity_tests;

use crate::{leader_base::paths, minions::Minions};
use dfs_proto::{
    activity::{
        ActivityReport, DIRECTORIES_MAX, DirectoryLoad, Load, MinionLoad, MountLoad, Overview,
        Rates, SPAN_MIN, USERS_MAX, UserLoad, Users, Work,
    },
    change::PROGRAM_BYTES_MAX,
    error::FsError,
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

/// The maximum number of mounts, and of minions, with a stored report.
const SENDERS_MAX: usize = 4096;

/// A report is valid for twice its span, within these bounds.
const VALID_MIN: Duration = Duration::from_secs(10);
const VALID_MAX: Duration = Duration::from_secs(60);

/// Reports with their expiry times, by sender.
struct Latest<Sender, Report = ActivityReport> {
    reports: BTreeMap<Sender, (Duration, Report)>,
    swept_at: Duration,
}

impl<Sender, Report> Default for Latest<Sender, Report> {
    fn default() -> Self {
        Latest {
            reports: BTreeMap::new(),
            swept_at: Duration::ZERO,
        }
    }
}

impl<Sender: Ord + Copy, Report> Latest<Sender, Report> {
    /// Replaces a sender's report. A full table ignores new senders.
    pub(crate) fn insert(&mut self, sender: Sender, span: Duration, report: Report, now: Duration) {
        if now >= self.swept_at + VALID_MIN {
            self.reports.retain(|_, (expiry, _)| now < *expiry);
            self.swept_at = now;
        }
        if self.reports.len() < SENDERS_MAX || self.reports.contains_key(&sender) {
            let valid = span.saturating_mul(2).clamp(VALID_MIN, VALID_MAX);
            self.reports.insert(sender, (now + valid, report));
        }
    }

    /// Returns a sender's report, if it is valid.
    pub(crate) fn get(&self, sender: Sender, now: Duration) -> Option<&Report> {
        let (expiry, report) = self.reports.get(&sender)?;
        (now < *expiry).then_some(report)
    }
}

impl<Sender: Ord + Copy> Latest<Sender> {
    /// Returns a sender's load, if its report is valid.
    pub(crate) fn load(&self, sender: Sender, now: Duration) -> Option<Load> {
        self.get(sender, now).map(|report| Load {
            rates: report.work.rates(report.span),
            waiting: report.waiting,
        })
    }
}

/// Maximum mounts, and minions, in a reply. With the limits on texts, every reply fits in a frame.
const LISTED_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 256;

/// Maximum directories in a reply, and reported ids that are checked to find them.
const SHOWN_DIRECTORIES_MAX: usize = 20;
const CANDIDATES_MAX: usize = 256;

/// Returns the current activity.
pub(crate) async fn overview(activity: &Activity, minions: &Minions) -> Result<Overview, FsError> {
    let now = minions.now();
    let mounts = mounts(activity, minions, now)?;
    let sessions = mounts.iter().map(|mount| mount.session);
    let (total, reported) = activity.sum(sessions, now);
    Ok(Overview {
        now: minions.proposer.now(),
        total,
        mounts: busiest(mounts, |mount| mount.load),
        minions: busiest(minion_loads(activity, minions, now), |minion| minion.load),
        directories: directories(minions, reported).await?,
        users: Vec::new(),
    })
}

/// Returns the busiest users. The overview omits them, because the page has no login.
pub(crate) fn users(activity: &Activity, minions: &Minions) -> Result<Vec<UserLoad>, FsError> {
    let now = minions.now();
    Ok(activity.users(&mounts(activity, minions, now)?, now))
}

/// The open sessions.
pub(crate) fn mounts(
    activity: &Activity,
    minions: &Minions,
    now: Duration,
) -> Result<Vec<MountLoad>, FsError> {
    let rows = minions.reader.sessions(SessionId(0), SENDERS_MAX)?;
    let open = rows.into_iter().filter(|(_, row)| !row.ended);
    let mounts = open.map(|(session, row)| MountLoad {
        session,
        host: clipped(&row.host),
        purpose: clipped(&row.purpose),
        load: activity.mount(session, now),
    });
    Ok(mounts.collect())
}

/// Locks the record of activity under the roster.
fn minion_loads(activity: &Activity, minions: &Minions, now: Duration) -> Vec<MinionLoad> {
    let roster = minions.roster.lock();
    let minions = roster.iter().map(|(minion, member)| MinionLoad {
        minion,
        host: clipped(&member.registration.host),
        load: activity.minion(minion, now),
    });
    minions.collect()
}

async fn directories(
    minions: &Minions,
    mut reported: Vec<(InodeId, Rates)>,
) -> Result<Vec<DirectoryLoad>, FsError> {
    reported.truncate(CANDIDATES_MAX);
    // Only an existing directory has a parent.
    reported.retain(|(inode, _)| minions.reader.parent(*inode).is_ok());
    reported.truncate(SHOWN_DIRECTORIES_MAX);
    let inodes = reported.iter().map(|(inode, _)| *inode).collect();
    let mut paths = paths::of_directories_within(minions, inodes, paths::SEARCH_MAX).await?;
    paths.retain(|_, path| path.len() <= paths::PATH_BYTES_MAX);
    let named = |(directory, rates)| DirectoryLoad {
        directory,
        path: paths.remove(&directory),
        rates,
    };
    Ok(reported.into_iter().map(named).collect())
}

fn busiest<T>(mut all: Vec<T>, load: impl Fn(&T) -> Option<Load>) -> Vec<T> {
    // A stalled mount finishes nothing, but ranks above the idle ones.
    let weight = |one: &T| {
        let Load { rates, waiting } = load(one).unwrap_or_default();
        rates.weight() + waiting.operations as f64
    };
    all.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
    all.truncate(LISTED_MAX);
    all
}

fn clipped(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}
