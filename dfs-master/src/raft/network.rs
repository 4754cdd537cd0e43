//! Implements openraft's network layer on the `Consensus` service: the sending side.
//!
//! Appends are sent one after another, so that each follower has one in flight.

use super::{
    machine::TakenImage,
    peers::Peers,
    transfer::{Failed, Transfer},
    types::{TypeConfig, Vote, encode, entry_id, place, raft_vote, record_of, stored, stored_vote},
};
use bytes::Bytes;
use dfs_meta::reader::Image;
use dfs_proto::{
    error::FsError,
    log::record::{Kind, Place, Vote as StoredVote},
    service::{AppendReply, Campaign, Envelope},
    wire::within,
};
use futures::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream, Fuse},
};
use openraft::{
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    impls::BasicNode,
    network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// The deadline of a small call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for which the news of a commit waits for entries that would carry it.
const COMMIT_DELAY: Duration = Duration::from_millis(10);

/// An entry on the wire.
pub(super) type WireEntry = (Kind, Place, Bytes);

type Replies<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

impl From<Failed> for Unreachable<TypeConfig> {
    fn from(failed: Failed) -> Self {
        tracing::trace!("a call to another master failed: {failed}");
        Unreachable::new(&failed)
    }
}

/// The connection factory of one Raft instance.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) peers: Arc<Peers>,
    /// Cancelled when the instance shuts down. openraft would let its calls run on.
    pub(super) closed: CancellationToken,
    /// The last index that each member has acknowledged, with this member's vote at the time.
    pub(super) acknowledged: Arc<Mutex<BTreeMap<u32, (StoredVote, u64)>>>,
}

/// The calls to one member.
pub(super) struct Connection {
    network: Network,
    member: u32,
    transfer: Transfer,
    is_for_heartbeats: bool,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, member: u32, record: &BasicNode) -> Connection {
        Connection {
            network: self.clone(),
            member,
            transfer: Transfer::to(Arc::clone(&self.peers), member, record_of(record).address),
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, member: u32, record: &BasicNode) -> Connection {
        Connection {
            is_for_heartbeats: true,
            ..self.new_client(member, record).await
        }
    }
}

impl Connection {
    fn address(&self) -> String {
        self.transfer.address()
    }

    fn envelope(&self, vote: &Vote) -> Envelope {
        let (peers, vote) = (&self.network.peers, stored_vote(vote));
        let known = self.network.acknowledged.lock().get(&self.member).copied();
        Envelope {
            lineage: peers.lineage(),
            from: peers.member,
            process: peers.process,
            to: self.member,
            vote,
            acknowledged: known
                .filter(|(under, _)| *under == vote)
                .map_or(0, |(_, index)| index),
        }
    }

    fn note_acknowledged(&self, vote: StoredVote, last: Option<Place>) {
        let mut all = self.network.acknowledged.lock();
        let known = all.entry(self.member).or_default();
        *known = (vote, last.map_or(0, |last| last.index)).max(*known);
    }

    async fn send_entries(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendReply, Failed> {
        let (peers, envelope) = (&self.network.peers, self.envelope(&request.vote));
        let previous = request.prev_log_id.as_ref().map(place);
        let commit = request.leader_commit.as_ref().map(place);
        if self.is_for_heartbeats {
            let link = peers.link(&self.address()).await?;
            let call = link.heartbeat(within(CALL_TIMEOUT), envelope, previous, commit);
            return Ok(call.await??);
        }
        let records = request.entries.iter().map(|entry| {
            stored(entry).map(|record| (record.kind, record.place, record.payload.into()))
        });
        let records = records.collect::<io::Result<Vec<WireEntry>>>()?;
        let last = records.last().map(|record| record.1).or(previous);
        if !records.is_empty() {
            self.transfer
                .require_log_after(previous.unwrap_or_default().index)?;
        }
        let reply = self
            .transfer
            .entries(envelope, previous, commit, encode(&records)?.into())
            .await;
        if matches!(reply, Ok(AppendReply::Success)) {
            self.note_acknowledged(envelope.vote, last);
        }
        // The news of a commit also reaches a member that waits for an image.
        if !records.is_empty() {
            self.transfer.note_result(&reply);
        }
        reply
    }

    async fn canvass(
        &self,
        request: VoteRequest<TypeConfig>,
        campaign: Campaign,
    ) -> Result<VoteResponse<TypeConfig>, Failed> {
        let (peers, envelope) = (&self.network.peers, self.envelope(&request.vote));
        let last = request.last_log_id.as_ref().map(place);
        if campaign == Campaign::PreVote && peers.abstains.load(Ordering::Relaxed)
            || !peers
                .history
                .lock()
                .allows_leader(last.unwrap_or_default().index)
        {
            return Err(Failed::Abstains);
        }
        let link = peers.link(&self.address()).await?;
        let reply = link
            .vote(within(CALL_TIMEOUT), envelope, last, campaign)
            .await??;
        let (vote, last) = (raft_vote(reply.vote), reply.last.map(entry_id));
        Ok(VoteResponse::new(vote, last, reply.is_granted))
    }

    async fn send_image(&self, vote: Vote, image: TakenImage) -> Result<StoredVote, Failed> {
        let (envelope, last) = (
            self.envelope(&vote),
            image.meta.last_log_id.as_ref().map(place),
        );
        let sent = self
            .transfer
            .image(envelope, last.unwrap_or_default(), image.snapshot)
            .await;
        self.transfer.note_result(&sent);
        if sent.as_ref().is_ok_and(|theirs| *theirs == envelope.vote) {
            self.note_acknowledged(envelope.vote, last);
        }
        sent
    }

    async fn resign(&self, request: TransferLeaderRequest<TypeConfig>) -> Result<(), Failed> {
        let link = self.network.peers.link(&self.address()).await?;
        let envelope = self.envelope(request.from_leader());
        let (successor, last) = (*request.to_node_id(), request.last_log_id().map(place));
        Ok(link
            .hand_over(within(CALL_TIMEOUT), envelope, successor, last)
            .await??)
    }
}

/// Drops each request without entries that another follows within [`COMMIT_DELAY`], except the first.
fn without_idle_commits(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendEntriesRequest<TypeConfig>> {
    let next = |(mut requests, is_first): (Fuse<_>, bool)| async move {
        let mut request: AppendEntriesRequest<TypeConfig> = requests.next().await?;
        let until = Instant::now() + COMMIT_DELAY;
        while !is_first
            && request.entries.is_empty()
            && let Ok(Some(later)) = timeout_at(until, requests.next()).await
        {
            request = later;
        }
        Some((request, (requests, false)))
    };
    stream::unfold((requests.fuse(), true), next).boxed()
}

fn unreachable(failed: Failed) -> RPCError<TypeConfig> {
    RPCError::Unreachable(failed.into())
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = Image;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let sending = self
            .network
            .closed
            .run_until_cancelled(self.send_entries(&request));
        let sent = match self.is_for_heartbeats {
            // The next heartbeat waits for this one.
            true => timeout(option.hard_ttl(), sending).await.ok().flatten(),
            false => sending.await,
        };
        let previous = request.prev_log_id;
        Ok(
            match sent.unwrap_or(Err(Failed::Silent)).map_err(unreachable)? {
                AppendReply::Success => {
                    Ok(request.entries.last().map(|last| last.log_id).or(previous))
                }
                AppendReply::Conflict => {
                    let absurd =
                        || FsError::Invalid("a conflict before the first entry".to_owned());
                    let log_id = previous.ok_or_else(|| unreachable(absurd().into()))?;
                    Err(AppendError::Conflict { log_id, hint: None })
                }
                AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(raft_vote(vote))),
            },
        )
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Replies<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, without_idle_commits(requests), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let campaign = match request.leadership_transfer_from.is_some() {
            true => Campaign::Handover,
            false => Campaign::Election,
        };
        self.canvass(request, campaign).await.map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.canvass(request, Campaign::PreVote)
            .await
            .map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        image: TakenImage,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_image(vote, image) => match sent {
                Ok(theirs) => Ok(SnapshotResponse::new(raft_vote(theirs))),
                Err(failed) => Err(StreamingError::Unreachable(failed.into())),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.resign(request).await.map(Ok).map_err(unreachable)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::types::entry, *};
    use crate::raft::log::Stored;

    /// Returns the commit indexes of the requests that are sent. An even one comes with an entry.
    async fn sent(commits: &'static [u64]) -> Vec<u64> {
        let at = |index| Place {
            term: 1,
            node: 1,
            index,
        };
        let request = move |index: &u64| {
            let blank = Stored {
                kind: Kind::Blank,
                place: at(index + 1),
                payload: Default::default(),
            };
            AppendEntriesRequest {
                vote: raft_vote(StoredVote::default()),
                prev_log_id: None,
                entries: Vec::from_iter(index.is_multiple_of(2).then(|| entry(&blank).unwrap())),
                leader_commit: Some(entry_id(at(*index))),
            }
        };
        let requests = stream::iter(commits).map(request).chain(stream::pending());
        let sent = without_idle_commits(requests).take_until(tokio::time::sleep(COMMIT_DELAY * 2));
        let commit = |one: AppendEntriesRequest<TypeConfig>| place(&one.leader_commit.unwrap());
        sent.map(|one| commit(one).index).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_travels_alone_only_as_the_first_or_last_request() {
        assert_eq!(sent(&[1, 3, 4, 5, 7, 8, 10, 11]).await, [1, 4, 8, 10, 11]);
    }
}
