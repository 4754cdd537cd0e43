//! The time for which this member leads under one leader id: its proposals, its confirmations, its
//! changes of the membership and its end.

use super::{
    fault::{GroupError, stopped},
    group::{Group, Instance, Raft},
    shared::Shared,
    types::{Answer, Packet, TypeConfig, Vote, member_of, membership_of, our_index},
};
use crate::config::SyncMode;
use dfs_meta::command::{Command, Outcome};
use dfs_proto::{
    service::{MemberRecord, Membership},
    time::Timestamp,
};
use openraft::{
    ChangeMembers, Instant as _, RaftMetrics, ReadPolicy,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, ForwardReason},
    raft::{ClientWriteResult, Precondition},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// After this time without a new entry, every second heartbeat is left out.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// A leader resigns after this many election timeouts without a majority (G4).
const SILENT_TIMEOUTS_MAX: u32 = 3;
/// The pause before a refused entry or confirmation is repeated.
const RETRY: Duration = Duration::from_millis(5);
/// Maximum wait for a successor after a handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// A callback that receives an entry's index and outcomes once it is applied.
pub type Answered = Box<dyn FnOnce(Result<(u64, Vec<Outcome>), GroupError>) + Send>;

/// One change of the membership. Only one runs at a time (G8).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Adds a learner, or replaces a member's record.
    Record(u32, MemberRecord),
    /// Replaces the voters. Former voters become learners.
    Voters(BTreeSet<u32>),
    /// Removes a learner.
    Remove(u32),
    /// Ends a joint membership that an earlier leader has left.
    Finish,
}

/// The state of replication, as the leader knows it.
#[derive(Clone, Debug)]
pub struct Replication {
    /// The latest membership.
    pub membership: Membership,
    /// Whether it is committed.
    pub is_committed: bool,
    /// Whether both old and new voters still count.
    pub is_joint: bool,
    /// The last index that each member has synced.
    pub matched: BTreeMap<u32, u64>,
}

/// One leadership's hold on the log.
pub struct Term {
    /// Cancelled when the leadership ends. The owner of [`Term::hold`] does that.
    pub ended: CancellationToken,
    /// Held from the choice of a change of the membership until its end.
    pub changing: tokio::sync::Mutex<()>,
    raft: Raft,
    vote: Vote,
    shared: Arc<Shared>,
    election_timeout: Duration,
    /// The member to hand over to, once this leader should resign.
    successor: Mutex<Option<u32>>,
}

fn leads(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let vote = &metrics.vote;
    metrics.state.is_leader() && vote.committed && vote.leader_id.node_id == metrics.id
}

impl Group {
    /// Whether this member has won the latest election. It may not serve yet.
    pub fn is_elected(&self) -> bool {
        self.raft()
            .is_ok_and(|raft| leads(&raft.metrics().borrow_watched()))
    }

    /// Waits until this member is elected. `ended` becomes the term's token.
    pub async fn elected(&self, ended: CancellationToken) -> Result<Term, GroupError> {
        let mut instances = self.instance.subscribe();
        loop {
            let current = instances
                .wait_for(Option::is_some)
                .await
                .map_err(stopped)?
                .clone();
            let Instance {
                raft,
                election_timeout,
                ..
            } = current.expect("checked above");
            let mut metrics = raft.metrics();
            loop {
                let vote = Some(metrics.borrow_and_update())
                    .filter(|now| leads(now))
                    .map(|now| now.vote);
                if let Some(vote) = vote {
                    return Ok(Term {
                        ended,
                        changing: tokio::sync::Mutex::default(),
                        raft,
                        vote,
                        shared: Arc::clone(&self.shared),
                        election_timeout,
                        successor: Mutex::default(),
                    });
                }
                if metrics.changed().await.is_err() {
                    break;
                }
            }
            // An instance that has ended without a reopening has failed.
            if !instances.has_changed().map_err(stopped)? {
                let why = raft.metrics().borrow_watched().running_state.clone().err();
                return Err(stopped(
                    why.map_or("Raft has ended".to_owned(), |why| why.to_string()),
                ));
            }
        }
    }
}

impl Term {
    /// Whether Raft still has this member as the leader of this term.
    pub fn is_current(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        leads(&metrics) && metrics.vote == self.vote
    }

    /// Sends heartbeats. Returns the reason once the leadership must end (M3, G4).
    pub async fn hold(&self) -> &'static str {
        let (mut changes, mut alone_until) = (self.raft.server_metrics(), Instant::now());
        let (mut applied, mut active) = (0, Instant::now());
        while self.is_current() {
            let (members, voters) = {
                let server = changes.borrow_and_update();
                let members = server.membership_config.membership();
                (members.nodes().count(), members.voter_ids().count())
            };
            if voters == 1 {
                alone_until = Instant::now();
            }
            let acknowledged = self.raft.metrics().borrow_watched().last_quorum_acked;
            let silence = acknowledged.map_or(Duration::MAX, |at| at.elapsed());
            if silence.min(alone_until.elapsed()) > self.election_timeout * SILENT_TIMEOUTS_MAX {
                return "no majority of the masters answers";
            }
            if std::mem::replace(&mut applied, self.shared.applied.lock().index) != applied {
                active = Instant::now();
            }
            let pause = HEARTBEAT_INTERVAL * (1 + u32::from(active.elapsed() > IDLE_AFTER));
            if members > 1 {
                let _ = self.raft.trigger().heartbeat().await;
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { break },
                () = sleep(pause), if members > 1 => {}
            }
        }
        "another master has begun an election"
    }

    /// Ends the leadership in favour of another voter.
    pub fn resign(&self, successor: u32) {
        *self.successor.lock() = Some(successor);
        self.ended.cancel();
    }

    /// Hands over to the successor of [`Term::resign`], if there is one, and waits for its election.
    pub async fn hand_over(&self) {
        let Some(successor) = *self.successor.lock() else {
            return;
        };
        if self.raft.trigger().transfer_leader(successor).await.is_ok() {
            let is_over =
                |now: &RaftMetrics<TypeConfig>| now.vote != self.vote && now.vote.committed;
            let _ = self
                .raft
                .wait(Some(HANDOVER_TIMEOUT))
                .metrics(is_over, "")
                .await;
        }
    }

    /// Waits until all entries of earlier leaders are applied. Returns the index and the time of the
    /// last command. Any later entry that a session saw from an earlier leader is lost (N6).
    pub async fn inherited(&self, is_shared: bool) -> Result<(u64, Timestamp), GroupError> {
        if is_shared {
            let is_own = |now: &RaftMetrics<TypeConfig>| {
                now.last_applied
                    .is_some_and(|id| id.leader_id >= self.vote.leader_id)
            };
            self.raft
                .wait(None)
                .metrics(is_own, "")
                .await
                .map_err(stopped)?;
        }
        Ok(self.shared.applied.lock().commands)
    }

    /// Logs and applies commands as one entry. `answered` runs in the applier, so it must be short.
    /// If a command must be durable, it runs after the sync, on the sync thread.
    ///
    /// In a group this returns once the entry is appended or the leadership is over, so that the log
    /// holds a prefix of the submitted entries (M2).
    pub async fn submit(&self, commands: Vec<Command>, answered: Answered) {
        let waits = self.shared.sync == SyncMode::Group && commands.iter().any(Command::must_sync);
        let (commands, mut answered) = (Arc::new(commands), answered);
        loop {
            let refused = self
                .shared
                .syncs_first()
                .then(Arc::<Mutex<Option<Answered>>>::default);
            let (shared, slot) = (waits.then(|| Arc::clone(&self.shared)), refused.clone());
            let ended = self.ended.clone();
            let notify = move |result: ClientWriteResult<TypeConfig>| match (result, slot) {
                (Ok(done), _) => conclude(
                    our_index(done.log_id.index),
                    done.data.outcomes,
                    shared,
                    answered,
                ),
                (Err(ClientWriteError::ForwardToLeader(to)), Some(slot))
                    if to.reason == ForwardReason::LeaseExpired =>
                {
                    *slot.lock() = Some(answered);
                }
                (Err(error), _) => {
                    ended.cancel();
                    answered(Err(stopped(error)));
                }
            };
            let commands = Arc::clone(&commands);
            let write = self
                .raft
                .write(Packet { commands })
                .with_leader(self.vote.leader_id);
            // A stopped Raft drops the callback, which signals the failure to the waiter.
            let _ = write.responder(Answer(Box::new(notify))).await;
            let Some(refused) = refused else { return };
            // Raft takes its requests in order.
            let _ = self.raft.with_raft_state(|_| ()).await;
            let Some(again) = refused.lock().take() else {
                return;
            };
            answered = again;
            sleep(RETRY).await;
        }
    }

    /// Whether another master could have taken over.
    pub fn needs_confirmation(&self) -> bool {
        self.shared.is_replicated()
    }

    /// Whether a majority has acknowledged a message that this leader sent after `instant` (M1).
    pub fn is_confirmed_since(&self, instant: Instant) -> bool {
        let (age, metrics) = (instant.elapsed(), self.raft.metrics());
        let metrics = metrics.borrow_watched();
        !self.ended.is_cancelled()
            && leads(&metrics)
            && metrics.vote == self.vote
            && metrics
                .last_quorum_acked
                .is_some_and(|sent| sent.elapsed() < age)
    }

    /// Waits until a majority has acknowledged a later heartbeat (M1). Never returns if none does.
    pub async fn confirm(&self) {
        while self.needs_confirmation() {
            let confirmed = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
            if self.ended.is_cancelled() || !self.is_current() {
                return std::future::pending().await;
            }
            if confirmed
                .is_ok_and(|by| *by.read_log_id().committed_leader_id() == self.vote.leader_id)
            {
                return;
            }
            sleep(RETRY).await;
        }
    }

    /// The state of replication.
    pub fn replication(&self) -> Replication {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (latest, matched) = (
            &metrics.membership_config,
            metrics.replication.iter().flatten(),
        );
        Replication {
            membership: membership_of(latest),
            is_committed: latest.log_id() == metrics.committed_membership_config.log_id(),
            is_joint: latest.membership().get_joint_config().len() > 1,
            matched: matched
                .map(|(id, at)| (*id, at.map_or(0, |at| our_index(at.index))))
                .collect(),
        }
    }

    /// Lets a leader that is alone again acknowledge entries before their sync (M5).
    pub fn relax_if_alone(&self) {
        let now = self.replication();
        if now.is_committed && now.membership.members.len() == 1 && !self.shared.is_replicated() {
            self.shared.syncs_first.store(false, Ordering::Relaxed);
        }
    }

    /// Changes the membership if it still is the one of entry `index`, and waits for the commit.
    pub async fn change(&self, index: u64, change: MemberChange) -> Result<(), GroupError> {
        let last = *self
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .log_id();
        if last.map(|id| our_index(id.index)) != Some(index) {
            return Err(stopped("the masters have just changed"));
        }
        let change = match change {
            MemberChange::Record(id, record) => {
                ChangeMembers::SetNodes([(id, member_of(&record))].into())
            }
            MemberChange::Voters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            MemberChange::Remove(id) => ChangeMembers::RemoveNodes([id].into()),
            MemberChange::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
        };
        let conditions = [
            Precondition::CommittedLeaderId {
                committed_leader_id: self.vote.leader_id,
            },
            Precondition::LastMembershipLogId {
                last_membership_log_id: last,
            },
        ];
        let changing = self.raft.change_membership_if(change, true, conditions);
        let changed = timeout(self.election_timeout * 25, changing).await;
        changed.map_err(stopped)?.map(drop).map_err(stopped)
    }
}

/// Passes outcomes on. If `shared` is given, a lone master first syncs the entry.
fn conclude(index: u64, outcomes: Vec<Outcome>, shared: Option<Arc<Shared>>, answered: Answered) {
    match shared.filter(|shared| !shared.is_replicated()) {
        None => answered(Ok((index, outcomes))),
        Some(shared) => {
            let synced = move |synced: std::io::Result<()>| {
                answered(synced.map(|()| (index, outcomes)).map_err(stopped));
            };
            shared.journal.when_synced(index, Box::new(synced));
        }
    }
}
