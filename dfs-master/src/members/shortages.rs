//! Asks the other masters about their disks: for alarms, for the margin, and to end a follower's shortage.

use super::state::Member;
use dfs_proto::{
    service::{ConsensusClient, MasterStatus},
    wire::within,
};
use futures::future::join_all;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::sleep;

/// The interval between two rounds.
const INTERVAL: Duration = Duration::from_secs(2);

/// The wait for an answer. Without one, the last one stands.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval at which a trial checks whether its voter still counts.
const TRIAL_INTERVAL: Duration = Duration::from_millis(100);

/// The rounds in which a full follower may recover without rejoining. They span two checkpoints.
const STUCK_ROUNDS: u32 = 6;

impl Member {
    /// Never returns.
    pub(super) async fn watch_shortages(&self) {
        let (group, mut stuck) = (&self.host.group, 0);
        loop {
            sleep(INTERVAL).await;
            if self.trust.borrow().is_some() {
                for member in group.peers.all().into_keys() {
                    self.ask_room(member).await;
                }
                continue;
            }
            self.shortages.lock().clear();
            group.rooms.lock().clear();
            stuck = self.would_fit().await.map_or(0, |()| stuck + 1);
            if stuck >= STUCK_ROUNDS && group.is_dispensable() {
                group.lacks_room.cancel();
            }
        }
    }

    /// The link to a master that answers.
    pub(crate) async fn link_to(&self, member: u32) -> Option<ConsensusClient> {
        let peers = &self.host.group.peers;
        let peer = peers.all().remove(&member)?;
        peers.link(peer.address(None, self.now())?).await.ok()
    }

    async fn room_of(&self, member: u32) -> Option<(u64, u64)> {
        let client = self.link_to(member).await?;
        client.room(within(TIMEOUT)).await.ok()?.ok()
    }

    async fn ask_room(&self, member: u32) -> Option<()> {
        let client = self.link_to(member).await?;
        match client.shortage(within(TIMEOUT)).await.ok()?.ok()? {
            Some(bytes) => self.shortages.lock().insert(member, bytes),
            None => self.shortages.lock().remove(&member),
        };
        let (_, room) = self.room_of(member).await?;
        self.host.group.rooms.lock().insert(member, room);
        Some(())
    }

    /// Succeeds if this follower is too full to store removals, but has room for the leader's tables in place of its own.
    async fn would_fit(&self) -> Option<()> {
        let group = &self.host.group;
        let is_stuck = group.is_choked.load(Ordering::Relaxed)
            || (self.is_full.load(Ordering::Relaxed)
                && group.reader().checkpoint_failure().is_some());
        let (tables, _) = self.room_of(group.leader().filter(|_| is_stuck)?).await?;
        (tables < group.capacity()?).then_some(())
    }

    /// Waits until each voter has synced a write or no longer counts, because an idle disk hangs
    /// unnoticed. An earlier trial suffices if it is younger than `age_max`.
    pub async fn try_disks(&self, age_max: Duration) {
        let mut tried = self.host.group.tried.lock().await;
        let group = &self.host.group;
        if group.has_several_voters() && tried.is_none_or(|at| self.now() >= at + age_max) {
            let voters = group.membership().voters;
            join_all(voters.into_iter().map(|id| self.try_disk(id))).await;
            *tried = Some(self.now());
        }
    }

    async fn try_disk(&self, member: u32) {
        let counts = |one: &MasterStatus| one.member == member && one.keeps_up();
        let discounted = async {
            while self.status().masters.iter().any(counts) {
                sleep(TRIAL_INTERVAL).await;
            }
        };
        let written = async {
            while member != self.id() {
                if let Some(client) = self.link_to(member).await
                    && matches!(client.try_write(within(TIMEOUT)).await, Ok(Ok(())))
                {
                    return;
                }
                sleep(TRIAL_INTERVAL).await;
            }
            self.host.group.try_write().await;
        };
        tokio::select! {
            biased;
            () = discounted => {}
            () = written => {}
        }
    }
}
