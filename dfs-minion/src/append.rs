//! Chain replication of appends: writes locally and forwards to the next minions in parallel.
//!
//! An append waits a limited time for its predecessor. Small appends take a shorter route than
//! large ones (see [`SPREAD_BYTES_MAX`]) and can overtake them.
//!
//! The reply follows once the local write and the forwarding have both completed. It gives the
//! lengths that this replica and all downstream ones have reached. If a downstream minion fails,
//! the local bytes stay and the reply names that minion.

use crate::store::{Accepted, Block, Pending, Store};
use bytes::Bytes;
use dfs_proto::{
    block::{Capability, Piece},
    checksum::Crc32c,
    error::BlockError,
    extent::{BLOCK_BYTES_MAX, PIECE_BYTES_MAX},
    id::{MinionId, SessionId},
    service::{Append, Appended, MinionClient},
    wire::{Address, DialError, ExpectedMinion, Pool, within},
};
use futures::future::try_join_all;
use parking_lot::RwLock;
use std::{collections::HashSet, sync::Arc, time::Duration};
use tarpc::client::RpcError;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Maximum payload bytes of one append.
const APPEND_BYTES_MAX: usize = 8 << 20;

/// The chain's head sends appends up to this size to all other minions at once, which saves a hop.
/// Larger appends would compete for its outbound bandwidth.
const SPREAD_BYTES_MAX: usize = 64 << 10;

/// The shortest wait of an append for its predecessor. Covers a large append's trip down the chain
/// after a small one has overtaken it. A longer timeout extends the wait.
const PREDECESSOR_WAIT: Duration = Duration::from_secs(2);

/// Upper limit on the timeout that an append requests.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Payload bytes compared per read when an append is repeated.
const COMPARED_BYTES: u32 = 512 << 10;

/// The sessions whose appends are rejected, from the latest heartbeat reply.
#[derive(Default)]
pub(crate) struct Fenced(RwLock<HashSet<SessionId>>);

impl Fenced {
    /// Replaces the set with the master's list.
    pub(crate) fn set(&self, sessions: &[SessionId]) {
        let same = {
            let known = self.0.read();
            known.len() == sessions.len() && sessions.iter().all(|one| known.contains(one))
        };
        if !same {
            *self.0.write() = sessions.iter().copied().collect();
        }
    }

    fn check(&self, session: SessionId) -> Result<(), BlockError> {
        match self.0.read().contains(&session) {
            true => Err(BlockError::Fenced(session)),
            false => Ok(()),
        }
    }
}

/// Writes appends to the local store and to the downstream minions.
pub(crate) struct Appender {
    pub(crate) store: Arc<Store>,
    pub(crate) minions: Pool<MinionClient>,
    pub(crate) fenced: Arc<Fenced>,
}

impl Appender {
    /// Appends locally and down the chain.
    pub(crate) async fn append(&self, append: Append) -> Result<Appended, BlockError> {
        self.fenced.check(append.session)?;
        check(&append)?;
        let asked = Duration::from_millis(u64::from(append.timeout_ms));
        let deadline = Instant::now() + asked.min(TIMEOUT_MAX);
        let work = self.append_all(&append, deadline);
        timeout_at(deadline, work).await.unwrap_or_else(|_| {
            let why = format!("an append took more than {} ms", append.timeout_ms);
            Err(BlockError::Unavailable(why))
        })
    }

    async fn append_all(&self, append: &Append, deadline: Instant) -> Result<Appended, BlockError> {
        let (block, here) = self.accept(append, deadline).await?;
        // A slow disk delays the reply, which slows the writer, but never until the writer's timeout.
        let latest = deadline - deadline.duration_since(Instant::now()) * 2 / 5;
        let here = async {
            let written = block.settled(here).await?;
            let _ = timeout_at(latest, block.wait_for_disk(written.length)).await;
            Ok(written)
        };
        let (here, next) = tokio::try_join!(here, self.forward(append, deadline))?;
        Ok(match next {
            None => Appended {
                length: here.length,
                synced: here.synced,
            },
            Some(next) => Appended {
                length: here.length.min(next.length),
                synced: here.synced.min(next.synced),
            },
        })
    }

    /// Queues the append in the store, after waiting for its predecessor.
    async fn accept(
        &self,
        append: &Append,
        deadline: Instant,
    ) -> Result<(Arc<Block>, Pending), BlockError> {
        let (mut pieces, mut bytes) = (&append.pieces[..], append.bytes.0.clone());
        let now = Instant::now();
        let wait = PREDECESSOR_WAIT.max(deadline.duration_since(now) * 3 / 4);
        let patience = deadline.min(now + wait);
        loop {
            let (id, session) = (append.block, append.session);
            let (block, accepted) = self
                .store
                .accept(id, session, pieces, &bytes, append.sync)?;
            match accepted {
                Accepted::Queued(pending) => return Ok((block, pending)),
                Accepted::Early { length } => {
                    let start = pieces.first().map_or(0, |piece| piece.block_offset);
                    let waited = timeout_at(patience, block.wait_for_predecessor(start)).await;
                    if waited.is_err() {
                        self.store.forget_unmade(&block);
                        return Err(BlockError::Gap { block: id, length });
                    }
                }
                Accepted::Repeat { accepted } => {
                    let known = pieces.partition_point(|piece| piece.block_end() <= accepted);
                    self.compare(&block, &pieces[..known], accepted).await?;
                    let len: u32 = pieces[..known].iter().map(|piece| piece.len).sum();
                    pieces = &pieces[known..];
                    bytes = bytes.slice(len as usize..);
                    match pieces.first() {
                        None => return self.repeated(block, append),
                        Some(piece) if piece.block_offset < accepted => {
                            let offset = piece.block_offset;
                            return Err(BlockError::Conflict { block: id, offset });
                        }
                        Some(_) => {}
                    }
                }
            }
        }
    }

    /// Checks that repeated pieces equal the stored ones; fails with `Conflict` otherwise.
    async fn compare(
        &self,
        block: &Arc<Block>,
        pieces: &[Piece],
        accepted: u32,
    ) -> Result<(), BlockError> {
        block.wait_written(accepted).await;
        let mut rest = pieces;
        while let Some(first) = rest.first() {
            let until = first.block_offset + COMPARED_BYTES;
            let some = rest.partition_point(|piece| piece.block_offset < until);
            let (some, after) = rest.split_at(some);
            let end = some.last().map_or(until, Piece::block_end);
            let here = self
                .store
                .read(block.id, first.block_offset, end, None)
                .await?;
            if here.pieces != some {
                let pairs = here.pieces.iter().zip(some);
                let same = pairs.take_while(|(here, there)| here == there).count();
                let offset = some.get(same).unwrap_or(first).block_offset;
                let block = block.id;
                return Err(BlockError::Conflict { block, offset });
            }
            rest = after;
        }
        Ok(())
    }

    /// Acknowledges an append that is already stored, after a sync if it requests one.
    fn repeated(
        &self,
        block: Arc<Block>,
        append: &Append,
    ) -> Result<(Arc<Block>, Pending), BlockError> {
        let end = append.pieces.last().map_or(0, Piece::block_end);
        let pending = block.sync_to(if append.sync { end } else { 0 })?;
        Ok((block, pending))
    }

    /// Forwards the append: a large one down the chain, a small one to all downstream minions at
    /// once. Returns their minimum lengths, or `None` at the end of the chain.
    async fn forward(
        &self,
        append: &Append,
        deadline: Instant,
    ) -> Result<Option<Appended>, BlockError> {
        let mut each = expected(&append.capability, &append.chain);
        if append.bytes.0.len() > SPREAD_BYTES_MAX
            && let Some(next) = each.next()
        {
            let sent = self.forward_to(next, &append.chain[1..], append, deadline);
            return sent.await.map(Some);
        }
        let sent = each.map(|minion| self.forward_to(minion, &[], append, deadline));
        let sent = try_join_all(sent).await?;
        Ok(sent.into_iter().reduce(|one, other| Appended {
            length: one.length.min(other.length),
            synced: one.synced.min(other.synced),
        }))
    }

    async fn forward_to(
        &self,
        (next, addresses): (ExpectedMinion, &[String]),
        behind: &[(MinionId, Vec<String>)],
        append: &Append,
        deadline: Instant,
    ) -> Result<Appended, BlockError> {
        // Reserve a tenth of the remaining time for the reply.
        let left = deadline.saturating_duration_since(Instant::now()) * 9 / 10;
        let message = Append {
            chain: behind.to_vec(),
            ..append.clone()
        };
        let sent = self.send(next, addresses, message, left).await;
        sent.map_err(|error| match error {
            // A minion further down failed. The writer needs that minion's id.
            ForwardError::Block(BlockError::NextFailed { minion, why }) => {
                BlockError::NextFailed { minion, why }
            }
            // The next minion works, and the writer needs a new capability.
            ForwardError::Block(error @ BlockError::Unauthorized(_)) => error,
            error => BlockError::NextFailed {
                minion: next.minion,
                why: error.to_string(),
            },
        })
    }

    async fn send(
        &self,
        minion: ExpectedMinion,
        addresses: &[String],
        mut message: Append,
        left: Duration,
    ) -> Result<Appended, ForwardError> {
        let block = message.block;
        let peer = parse(addresses)?;
        let until = Instant::now() + left;
        let client = loop {
            let dialed = timeout_at(until, self.minions.bulk_of(minion, &peer, block.0));
            match dialed.await.map_err(|_| ForwardError::Silent)? {
                // The dial continues.
                Err(DialError::TimedOut { .. }) => {}
                client => break client,
            }
        };
        let client = client.map_err(|error| ForwardError::Unreachable(error.to_string()))?;
        let left = until.duration_since(Instant::now());
        message.timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        match client.append(within(left), message).await {
            Ok(Err(gap @ BlockError::Gap { .. })) => {
                // The predecessor may be stuck at another minion. Its timeout names that one.
                sleep_until(until.min(Instant::now() + PREDECESSOR_WAIT / 4)).await;
                Err(ForwardError::Block(gap))
            }
            Ok(answer) => answer.map_err(ForwardError::Block),
            Err(RpcError::DeadlineExceeded) => {
                // A link that has lost packets stays blocked long after the network's repair.
                self.minions.reset(&peer);
                Err(ForwardError::Silent)
            }
            Err(error) => {
                self.minions.drop_link(&peer);
                Err(ForwardError::Unreachable(error.to_string()))
            }
        }
    }
}

/// Pairs `peers` with the last identities that the capability names. The addresses may come from a
/// client, so only the identity shows that a link leads to the right minion.
pub(crate) fn expected<'a>(
    capability: &Capability,
    peers: &'a [(MinionId, Vec<String>)],
) -> std::vec::IntoIter<(ExpectedMinion, &'a [String])> {
    let capability = dfs_trust::Capability::from_bytes(&capability.0).ok();
    let named = capability
        .as_ref()
        .map_or(&[][..], |parsed| parsed.replicas());
    let mut named = named[named.len().saturating_sub(peers.len())..]
        .iter()
        .copied();
    let pairs = peers.iter().map(|(minion, addresses)| {
        let identity = named.next().filter(|id| *id != Capability::UNIDENTIFIED);
        ((*minion, identity).into(), &addresses[..])
    });
    pairs.collect::<Vec<_>>().into_iter()
}

/// How the next minion failed.
#[derive(Debug, thiserror::Error)]
enum ForwardError {
    #[error(transparent)]
    Block(BlockError),
    #[error("the request timed out")]
    Silent,
    #[error("{0}")]
    Unreachable(String),
}

fn parse(addresses: &[String]) -> Result<Vec<Address>, ForwardError> {
    let parsed = addresses.iter().map(|text| text.parse());
    parsed
        .collect::<Result<_, _>>()
        .map_err(|error: dfs_proto::wire::NotAnAddress| {
            ForwardError::Unreachable(error.to_string())
        })
}

/// Validates an append: its pieces must be contiguous, within limits and match the payload.
fn check(append: &Append) -> Result<(), BlockError> {
    let malformed = |why: String| Err(BlockError::Malformed(why));
    let first = append.pieces.first();
    let Some(mut next) = first.map(|piece| piece.block_offset) else {
        return malformed("an append without pieces".into());
    };
    let bytes: &Bytes = &append.bytes.0;
    let mut at = 0;
    if bytes.len() > APPEND_BYTES_MAX {
        return malformed(format!("an append of {} bytes", bytes.len()));
    }
    for piece in &append.pieces {
        let len = piece.len as usize;
        if !(1..=PIECE_BYTES_MAX).contains(&piece.len) || piece.block_offset != next {
            return malformed(format!(
                "{len} bytes at {}, not at {next}",
                piece.block_offset
            ));
        }
        if next > BLOCK_BYTES_MAX - piece.len {
            return malformed(format!("a block has at most {BLOCK_BYTES_MAX} bytes"));
        }
        let Some(payload) = bytes.get(at..at + len) else {
            return malformed("fewer payload bytes than the pieces declare".into());
        };
        if Crc32c::of(payload) != piece.crc {
            return malformed(format!("the bytes at {next} do not match their checksum"));
        }
        at += len;
        next = piece.block_end();
    }
    match at == bytes.len() {
        true => Ok(()),
        false => malformed("more payload bytes than the pieces declare".into()),
    }
}
