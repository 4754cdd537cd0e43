//! The registered minions, their liveness, and the copy counts that follow from their number.

use super::{
    placement::{Candidate, copies},
    roster::{LivenessTimeouts, Member, Roster},
};
use crate::{
    leader_base::{Leadership, derefs_to_leadership},
    sessions::Sessions,
    trust::TrustState,
};
use dfs_meta::command::{Act, Outcome};
use dfs_proto::{
    block::Copies,
    error::FsError,
    id::MinionId,
    minion::{Liveness, MinionEntry},
    session::Event,
};
use dfs_trust::IdentityId;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

/// The time after a failover in which placement waits for the minions to register.
const REGISTRATION_WAIT: Duration = Duration::from_millis(500);
/// The same for a verdict, which needs their first heartbeats. A follower's page waits 2 s for it.
const HEARTBEAT_WAIT: Duration = Duration::from_millis(1500);
/// The interval between checks for those registrations.
const REGISTRATION_POLL: Duration = Duration::from_millis(10);

/// The minions of one leadership.
pub struct Minions {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) trust: Arc<TrustState>,
    pub(crate) sessions: Arc<Sessions>,
    /// The registered minions.
    pub roster: Mutex<Roster>,
    /// Held from the reading of the roster to its broadcast, so that no older roster follows a newer one.
    broadcasting: Mutex<()>,
    /// The time at which the roster was read from the tables.
    serving_since: Duration,
}

derefs_to_leadership!(Minions);

impl Minions {
    /// Reads the roster from the tables, and sends it to the inherited sessions.
    pub(crate) fn load(
        trust: &Arc<TrustState>,
        sessions: &Arc<Sessions>,
    ) -> Result<Minions, FsError> {
        let (mut roster, now) = (Roster::default(), sessions.now());
        for (minion, row) in sessions.reader.minions()? {
            roster.register(minion, row.registration, row.incarnation, now);
            roster.drain(minion, row.drains);
        }
        let minions = Minions {
            leadership: Arc::clone(&sessions.leadership),
            trust: Arc::clone(trust),
            sessions: Arc::clone(sessions),
            roster: Mutex::new(roster),
            broadcasting: Mutex::default(),
            serving_since: now,
        };
        minions.broadcast_roster();
        Ok(minions)
    }

    /// Returns the copy counts for a new block under this policy.
    pub fn copies(&self, policy: Option<Copies>) -> Copies {
        let minions = self.roster.lock().staying();
        match policy {
            Some(policy) => policy.on(minions),
            None => copies(
                self.host.settings.copies,
                self.host.settings.copies_min,
                minions,
            ),
        }
    }

    /// Whether a minion has not registered since a failover, in which it may have been lost too.
    fn is_absent(&self, member: &Member) -> bool {
        member.link.is_none() && self.host.group.has_several_voters()
    }

    /// Waits briefly after a failover until all minions have registered.
    pub(crate) async fn await_registrations(&self) {
        let is_absent = |member: &Member| self.is_absent(member);
        self.outwait(REGISTRATION_WAIT, is_absent).await;
    }

    /// Waits briefly after a failover for each minion's first heartbeat. Until then the minion would count as
    /// unusable, and its free space would be wrong.
    pub(crate) async fn await_heartbeats(&self) {
        if self.host.group.has_several_voters() {
            let is_unheard = |member: &Member| member.heartbeats == 0;
            self.outwait(HEARTBEAT_WAIT, is_unheard).await;
        }
    }

    /// Waits while a minion `is_awaited`, but only in the first `time` of this leadership.
    async fn outwait(&self, time: Duration, is_awaited: impl Fn(&Member) -> bool) {
        let is_any_awaited = || self.roster.lock().iter().any(|(_, one)| is_awaited(one));
        while self.now() < self.serving_since + time && is_any_awaited() {
            tokio::time::sleep(REGISTRATION_POLL).await;
        }
    }

    /// The placement candidates. An absent minion counts as suspect.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        let roster = self.roster.lock();
        let mut candidates = roster.candidates();
        for one in candidates
            .iter_mut()
            .filter(|one| one.liveness == Liveness::Alive)
        {
            if roster
                .get(one.minion)
                .is_some_and(|member| self.is_absent(member))
            {
                one.liveness = Liveness::Suspect;
            }
        }
        candidates
    }

    /// Gives the number of a registered minion to an identity, durably.
    pub async fn own_minion(&self, minion: MinionId, owner: IdentityId) -> Result<(), FsError> {
        if self.trust.owners.of_minion(minion) == Some(owner) {
            return Ok(());
        }
        let proposal = self.proposer.submit(Act::OwnMinion(minion, owner)).await?;
        // Blocks are placed on the minion during the sync, and their capabilities need its identity.
        self.trust.owners.set_minion(minion, owner);
        self.broadcast_roster();
        if let (_, Outcome::Refused(error)) = proposal.outcome().await? {
            self.trust.owners.remove_minion(minion);
            return Err(error);
        }
        Ok(())
    }

    /// The roster as sessions receive it.
    pub fn roster_entries(&self) -> Vec<MinionEntry> {
        self.roster
            .lock()
            .entries(|minion| self.trust.owners.of_minion(minion))
    }

    /// Sends the current roster to all sessions.
    pub fn broadcast_roster(&self) {
        let _broadcasting = self.broadcasting.lock();
        let entries = self.roster_entries();
        self.sessions
            .table
            .lock()
            .broadcast(&Event::Roster(entries));
    }

    /// Classifies the minions by their silence. Returns those that have just died.
    pub(crate) fn update_liveness(&self, now: Duration) -> Vec<MinionId> {
        let settings = &self.host.settings;
        let timeouts = LivenessTimeouts {
            heartbeat: settings.beat_every,
            suspect: settings.suspect_after,
            dead: settings.dead_after,
            repair: settings.repair_after,
        };
        let changed = self.roster.lock().judge(&timeouts, now);
        let mut dead = Vec::new();
        for (minion, liveness) in &changed {
            match liveness {
                Liveness::Alive => tracing::info!(%minion, "minion is alive"),
                Liveness::Suspect => {
                    tracing::warn!(%minion, "minion is suspect: no heartbeat for {:?}", timeouts.suspect);
                }
                Liveness::Dead => {
                    tracing::warn!(%minion, "minion is dead: silent for {:?}", timeouts.dead);
                    dead.push(*minion);
                }
            }
        }
        if !changed.is_empty() {
            self.broadcast_roster();
        }
        dead
    }
}
