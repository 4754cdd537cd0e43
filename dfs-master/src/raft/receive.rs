//! The receiving side of Raft's messages, with the guards that openraft lacks.

use super::{
    group::Group,
    log::Stored,
    network::WireEntry,
    types::{Entry, decode, entry, entry_id, place, raft_vote, stored_vote},
};
use dfs_host::task;
use dfs_proto::{
    error::FsError,
    log::record::{Place, Vote},
    service::{AppendReply, Campaign, Envelope, StreamPart, VoteReply},
};
use futures::FutureExt;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::{fmt::Display, sync::Arc};

/// Maximum bytes of the entries of one append: 512 commands of the largest size.
const APPEND_BYTES_MAX: u64 = 1 << 31;

/// A follower takes no entries while more than these wait for its applier. They are held in memory,
/// and would delay its start as a leader.
const BACKLOG_BYTES_MAX: usize = 4 << 20;
const BACKLOG_ENTRIES_MAX: usize = 4096;

/// The incomplete entries of one link, with their stream's number.
#[derive(Default)]
pub struct Staged(Mutex<(u64, Vec<u8>)>);

fn later(why: impl Display) -> FsError {
    FsError::Unavailable(why.to_string())
}

fn invalid(why: &str) -> FsError {
    FsError::Invalid(why.to_owned())
}

impl Staged {
    /// Adds a part, and returns all bytes with the last one.
    fn add(&self, part: StreamPart) -> Result<Option<bytes::Bytes>, FsError> {
        if part.offset == 0 && part.is_last {
            return Ok(Some(part.bytes.0));
        }
        let (stream, staged) = &mut *self.0.lock();
        if part.offset == 0 {
            (*stream, *staged) = (part.stream, Vec::new());
        }
        if (part.stream, part.offset) != (*stream, staged.len() as u64)
            || part.offset > APPEND_BYTES_MAX
        {
            return Err(invalid("the part does not continue its stream"));
        }
        staged.extend_from_slice(&part.bytes.0);
        Ok(part.is_last.then(|| std::mem::take(staged).into()))
    }
}

/// Decodes entries, which must follow `previous` without a gap (G7).
fn entries_after(previous: Option<Place>, bytes: &[u8], vote: Vote) -> Result<Vec<Entry>, FsError> {
    let mut before = previous.unwrap_or_default();
    let records = decode::<Vec<WireEntry>>(bytes).map_err(later)?;
    let checked = records.into_iter().map(|(kind, place, payload)| {
        let follows = place.index == before.index + 1 && place > before;
        if !kind.is_entry() || !follows || is_later(place, vote) {
            return Err(invalid("the entries do not follow the previous one"));
        }
        before = place;
        let payload = payload.into();
        entry(&Stored {
            kind,
            place,
            payload,
        })
        .map_err(later)
    });
    checked.collect()
}

/// Whether an entry belongs to a later leader than the vote's.
fn is_later(entry: Place, vote: Vote) -> bool {
    (entry.term, entry.node) > (vote.term, vote.node)
}

impl Group {
    /// Rejects a message of another lineage, for another member, from a clone, or about entries that
    /// cannot exist (G6, M8).
    fn admit(&self, envelope: &Envelope, named: &[Option<Place>]) -> Result<(), FsError> {
        let peers = &self.peers;
        if (envelope.lineage, envelope.to) != (peers.lineage(), peers.member)
            || peers.is_copy.load(Ordering::Relaxed)
        {
            return Err(invalid("the message is for another master"));
        }
        if peers.is_clone(envelope.from, envelope.process) {
            return Err(later(
                "another process of the sender's member still answers",
            ));
        }
        if !self.is_shared() {
            return Err(invalid("this master has never been in a group"));
        }
        let is_wrong = |place: &Place| !place.is_possible() || is_later(*place, envelope.vote);
        match named.iter().flatten().any(is_wrong) {
            true => Err(invalid(
                "the message names an entry after its sender's vote",
            )),
            false => Ok(()),
        }
    }

    /// Like [`Group::admit`], for a leader's message. Stops a member that has lost entries which it
    /// acknowledged (M8).
    fn admit_leader(&self, envelope: &Envelope, named: &[Option<Place>]) -> Result<(), FsError> {
        self.admit(envelope, named)?;
        self.raft().map_err(later)?;
        if !envelope.vote.committed {
            return Err(invalid("the sender does not lead"));
        }
        if !self.peers.shares_history(envelope.from, envelope.process) {
            return Err(later(
                "the sender's history may be another than this master's",
            ));
        }
        let is_current = Some(envelope.vote) >= *self.shared.vote.lock();
        if is_current {
            *self.followed_at.lock() = Some(self.peers.now());
        }
        if is_current && envelope.acknowledged > self.own_synced() {
            self.set_back.cancel();
        }
        match self.set_back.is_cancelled() {
            true => Err(later("this master has lost a part of its log")),
            false => Ok(()),
        }
    }

    fn pass_on(
        &self,
        vote: Vote,
        (previous, commit): (Option<Place>, Option<Place>),
        entries: Vec<Entry>,
    ) -> impl Future<Output = Result<AppendReply, FsError>> + use<> {
        let request = AppendEntriesRequest {
            vote: raft_vote(vote),
            prev_log_id: previous.map(entry_id),
            entries,
            leader_commit: commit.map(entry_id),
        };
        let raft = self.raft();
        async move {
            let reply = raft.map_err(later)?.append_entries(request).await;
            Ok(match reply.map_err(later)? {
                Ok(_) => AppendReply::Success,
                Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(stored_vote(&vote)),
                Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            })
        }
    }

    /// Answers a heartbeat. Under the current vote the reply does not wait for the disk (G3):
    /// `previous` is an entry that this member has acknowledged.
    pub async fn heartbeat(
        &self,
        envelope: Envelope,
        previous: Option<Place>,
        commit: Option<Place>,
    ) -> Result<AppendReply, FsError> {
        self.admit_leader(&envelope, &[previous, commit])?;
        let passing = self.pass_on(envelope.vote, (previous, commit), Vec::new());
        if *self.shared.vote.lock() != Some(envelope.vote) {
            return passing.await;
        }
        task::spawn(passing.map(drop));
        Ok(AppendReply::Success)
    }

    /// Collects a part of an append, and syncs the entries with the last one.
    pub async fn append(
        &self,
        envelope: Envelope,
        (previous, commit): (Option<Place>, Option<Place>),
        staged: &Staged,
        part: StreamPart,
    ) -> Result<Option<AppendReply>, FsError> {
        self.admit_leader(&envelope, &[previous, commit])?;
        let Some(bytes) = staged.add(part)? else {
            return Ok(None);
        };
        self.await_applier().await?;
        let entries = entries_after(previous, &bytes, envelope.vote)?;
        if !entries.is_empty() && self.spares_log(entries.len(), bytes.len()) {
            // The leader would resend these entries ten times a second.
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            return Err(later("its disk is full"));
        }
        let passing = self.pass_on(envelope.vote, (previous, commit), entries);
        passing.await.map(Some)
    }

    /// Waits until the backlog is small, or until only further entries can commit it.
    async fn await_applier(&self) -> Result<(), FsError> {
        if let Some(failure) = self.shared.reader.congestion() {
            return Err(later(failure));
        }
        let is_small = || {
            let recent = self.shared.recent.lock();
            recent.len() <= BACKLOG_ENTRIES_MAX
                && recent.iter().map(|(_, bytes)| bytes).sum::<usize>() <= BACKLOG_BYTES_MAX
        };
        if !is_small() {
            let waiting = self.raft().map_err(later)?.wait(None);
            waiting
                .metrics(
                    |now| now.last_applied >= now.local_committed || is_small(),
                    "",
                )
                .await
                .map_err(later)?;
        }
        Ok(())
    }

    /// Answers a candidate.
    pub async fn vote(
        &self,
        envelope: Envelope,
        last: Option<Place>,
        campaign: Campaign,
    ) -> Result<VoteReply, FsError> {
        self.admit(&envelope, &[last])?;
        let is_allowed = self
            .peers
            .history
            .lock()
            .allows_leader(last.unwrap_or_default().index);
        if self.set_back.is_cancelled() || envelope.vote.committed || !is_allowed {
            return Err(later("this master grants no such vote"));
        }
        // The message does not name the resigning leader, whose term precedes the candidate's.
        let resigned = self.shared.vote.lock().filter(|own| {
            campaign == Campaign::Handover && own.term.checked_add(1) == Some(envelope.vote.term)
        });
        let request = VoteRequest {
            vote: raft_vote(envelope.vote),
            last_log_id: last.map(entry_id),
            leadership_transfer_from: resigned.map(raft_vote),
        };
        let raft = self.raft().map_err(later)?;
        let reply = match campaign {
            Campaign::PreVote => raft.pre_vote(request).await,
            Campaign::Election | Campaign::Handover => raft.vote(request).await,
        };
        let reply = reply.map_err(later)?;
        Ok(VoteReply {
            vote: stored_vote(&reply.vote),
            is_granted: reply.vote_granted,
            last: reply.last_log_id.as_ref().map(place),
        })
    }

    /// Follows a leader's resignation. The successor campaigns at once.
    pub async fn take_over(
        &self,
        envelope: Envelope,
        successor: u32,
        last: Option<Place>,
    ) -> Result<(), FsError> {
        self.admit_leader(&envelope, &[last])?;
        let request =
            TransferLeaderRequest::new(raft_vote(envelope.vote), successor, last.map(entry_id));
        let reply = self
            .raft()
            .map_err(later)?
            .handle_transfer_leader(request)
            .await;
        reply.map_err(later)?.map_err(later)
    }

    /// Loads a part of an image, and installs the image with the last one (G2). Returns the vote.
    pub async fn receive_image(
        self: &Arc<Self>,
        envelope: Envelope,
        last: Place,
        part: StreamPart,
    ) -> Result<Vote, FsError> {
        self.admit_leader(&envelope, &[Some(last)])?;
        let voted = self.pass_on(envelope.vote, (None, None), Vec::new());
        if let AppendReply::HigherVote(higher) = voted.await? {
            return Ok(higher);
        }
        // A cancelled call must not interrupt the installation.
        let group = Arc::clone(self);
        let storing = task::spawn(async move { group.load(envelope.process, last, part).await });
        storing.await.map_err(later)??;
        Ok(envelope.vote)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::types::encode, *};
    use dfs_proto::log::record::Kind;

    #[test]
    fn g7_entries_that_do_not_follow_the_previous_one_are_rejected() {
        let at = |term, index| Place {
            term,
            node: 1,
            index,
        };
        let vote = Vote {
            term: 3,
            node: 1,
            committed: true,
        };
        let accepts = |places: &[Place]| {
            let blank = |place: &Place| (Kind::Blank, *place, bytes::Bytes::new());
            let records: Vec<WireEntry> = places.iter().map(blank).collect();
            entries_after(Some(at(2, 7)), &encode(&records).unwrap(), vote).is_ok()
        };
        assert!(accepts(&[at(2, 8), at(3, 9)]));
        for wrong in [
            &[at(2, 9)][..],
            &[at(2, 8), at(2, 10)],
            &[at(1, 8)],
            &[at(4, 8)],
        ] {
            assert!(!accepts(wrong), "{wrong:?}");
        }
    }
}
