//! The periodic work of every master, and that of a follower in place of the leader's ticks.

use super::state::{self, Fate, Member};
use crate::{
    raft::ELECTION_TIMEOUT_MIN,
    space::{Reserve, Room},
};
use dfs_host::task;
use dfs_meta::{
    identity,
    tables::{
        level::{self, Level},
        rows::IndexRow,
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    service::{IdentityState, MemberState},
};
use dfs_trust::Role;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// The interval between checkpoints.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two rounds.
const INTERVAL: Duration = Duration::from_millis(250);
/// Election timeouts without a leader, after which slow disks may lengthen them (G9).
const LEADERLESS_TIMEOUTS: u32 = 5;
/// The longest election timeout.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// The state carried from one round to the next.
#[derive(Default)]
struct Upkeep {
    /// The reserve, while the leader's state does not have it.
    reserve: Option<Reserve>,
    checkpointed: Duration,
    format: crate::folder::Raised,
    /// The last time at which a master served.
    led: Duration,
    /// The applied index at which the revocations were read.
    revocations_at: u64,
}

fn unavailable(error: impl std::fmt::Display) -> FsError {
    FsError::Unavailable(error.to_string())
}

impl Member {
    /// Runs until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            self.run_rounds(),
            self.watch_links(),
            self.watch_shortages(),
            self.keep_saving(),
            self.host.group.keep_shrinking()
        );
    }

    async fn run_rounds(self: &Arc<Self>) {
        let (mut contacts, mut failure) = (BTreeMap::new(), None);
        let mut upkeep = Upkeep {
            led: self.now(),
            ..Upkeep::default()
        };
        loop {
            let news = self.host.group.peers.news.notified();
            let wanted = self.contacts();
            contacts.retain(|address, _| wanted.contains(address));
            self.faults
                .lock()
                .retain(|address, _| wanted.contains(address));
            for address in wanted {
                contacts.entry(address.clone()).or_insert_with(|| {
                    AbortOnDropHandle::new(task::spawn(Arc::clone(self).keep_in_touch(address)))
                });
            }
            if self.host.group.is_shared() || !contacts.is_empty() {
                let failed = upkeep.round(self).await.err();
                if let Some(error) = failed.as_ref().filter(|_| failed != failure) {
                    tracing::info!("housekeeping failed and will be retried: {error}");
                }
                failure = failed;
            }
            let _ = timeout(INTERVAL, news).await;
        }
    }
}

impl Upkeep {
    async fn round(&mut self, member: &Member) -> Result<(), FsError> {
        let (group, now) = (&member.host.group, member.now());
        // An image may be replacing the tables.
        let Some(election_timeout) = group.election_timeout() else {
            return Ok(());
        };
        if std::mem::replace(&mut self.revocations_at, group.applied()) != self.revocations_at {
            let all = identity::identities(&group.reader().view_tables())?.into_iter();
            let revoked = all
                .filter(|(_, row)| (row.role, row.state) == (Role::Master, IdentityState::Revoked));
            *member.revoked.lock() = revoked.map(|(identity, _)| identity).collect();
        }
        if !group.is_shared() {
            return Ok(());
        }
        let (own, peers) = (member.state(), group.peers.all());
        let answering = peers.values().filter(|peer| peer.answers(now));
        let mut states: Vec<&MemberState> = answering.map(|peer| &peer.state).collect();
        states.retain(|state| group.peers.shares_history(state.member, state.process));
        if state::is_outvoted(&own, &states) {
            let why = "its tables differ from those of the majority";
            member.end_with(Fate::Yield(why, own.membership.addresses()));
        }
        states.push(&own);
        if member.has_leader() {
            self.led = now;
        }
        let mut followed = Ok(());
        if own.epoch.is_some() {
            self.reserve = None;
        } else if let Some(timeout) = self.next_timeout(election_timeout, &own, &states, now)
            // A winner needs several syncs before it serves, and would lose the lead by reopening.
            && !group.is_elected()
        {
            tracing::info!("the election timeout follows the disks' speed: {timeout:?}");
            let group = Arc::clone(group);
            let reopening = task::spawn(async move { group.set_election_timeout(timeout).await });
            reopening.await.map_err(unavailable)?.map_err(unavailable)?;
        } else {
            followed = self.follow(member, &states).await;
        }
        followed
    }

    /// A vote takes several syncs on a majority of the disks, and must arrive within one timeout (G9).
    fn next_timeout(
        &self,
        current: Duration,
        own: &MemberState,
        states: &[&MemberState],
        now: Duration,
    ) -> Option<Duration> {
        let voters = states
            .iter()
            .filter(|state| own.membership.voters.contains(&state.member));
        let mut syncs: Vec<u64> = voters.map(|state| state.sync_us).collect();
        syncs.sort_unstable();
        let sync = Duration::from_micros(*syncs.get(own.membership.majority() - 1)?);
        let wanted = sync
            .saturating_mul(4)
            .clamp(ELECTION_TIMEOUT_MIN, ELECTION_TIMEOUT_MAX);
        let is_too_short =
            now > self.led + current * LEADERLESS_TIMEOUTS && wanted > current * 5 / 4;
        let is_fast_again = wanted < current / 2 || wanted == ELECTION_TIMEOUT_MIN;
        (is_too_short || now == self.led && wanted < current && is_fast_again).then_some(wanted)
    }

    /// The work that the leader does in its ticks.
    async fn follow(&mut self, member: &Member, states: &[&MemberState]) -> Result<(), FsError> {
        let (host, now) = (&member.host, member.now());
        member
            .secrets
            .key_number_since(host.group.reader().key_number()?, now);
        let reserve = match &mut self.reserve {
            Some(reserve) => reserve,
            none => {
                none.insert(Reserve::open(&*host.disk, host.settings.reserve).map_err(unavailable)?)
            }
        };
        let measured = Room::of(host).map(|room| {
            reserve.measure(room);
            *member.room.lock() = Some(reserve.usable(room));
        });
        // A failed checkpoint leaves pages in the file that pass for room.
        let is_full = reserve.is_full()
            || host.group.reader().checkpoint_failure().is_some()
                && (host.disk.space()).is_ok_and(|space| space.free < host.settings.reserve);
        member.is_full.store(is_full, Ordering::Relaxed);
        let resized = reserve.resized(&host.disk).await;
        let watched = measured.and(resized.map(|held| reserve.set_held(held)));
        host.group.measure_disk();
        if now >= self.checkpointed + CHECKPOINT_INTERVAL {
            self.checkpointed = now;
            host.group.checkpoint().await.map_err(unavailable)?;
        }
        let leader = states
            .iter()
            .max_by_key(|state| state.epoch)
            .filter(|state| state.epoch.is_some());
        match (
            host.group.applied(),
            leader.and_then(|leader| leader.authority),
        ) {
            // A spare has no tables, and must not miss a renewal.
            (0, Some(wanted)) => member.secrets.obtain(host, wanted).await?,
            _ if host.group.election_timeout().is_some() => member.secrets.follow(host).await?,
            _ => {}
        }
        let tables = host.group.reader().view_tables();
        let is_latest = level::has(&tables, Level::LATEST)?;
        if is_latest || tables.has::<IndexRow>(())? {
            self.format
                .cover(&*host.disk, is_latest)
                .map_err(unavailable)?;
        }
        watched.map_err(unavailable)
    }
}
