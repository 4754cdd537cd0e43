//! Checks each request's role (T2) and capability (T4) before the service sees it. A new call does not
//! compile without its roles.
//!
//! After a truncation or a clone, a piece holds bytes that the reader's file lacks. A read is therefore cut
//! down to the range that its capability permits.

use super::gate::Gate;
use dfs_proto::{
    block::Capability,
    checksum::Crc32c,
    error::BlockError,
    id::BlockId,
    service::{Append, BlockBytes, DiskRefusal, MinionRequest as Call, MinionResponse as Reply},
    wire::{Address, Caller, Keyring},
};
use dfs_trust::{
    IdentityId,
    Right::{self, Inspect, Read, Write},
    Role::{self, Admin, Client, Master, Minion},
};
use std::{ops::Range, sync::Arc};
use tarpc::{RequestName, ServerError, context::Context, server::Serve};

/// The service of one link, behind the checks.
#[derive(Clone)]
pub(crate) struct Guarded<S> {
    pub(crate) gate: Arc<Gate>,
    pub(crate) keyring: Keyring,
    pub(crate) caller: Caller,
    pub(crate) service: S,
}

/// The block range that the reply for each range must stay within. Empty unless the caller is limited.
type Limits = Vec<Range<u32>>;

impl<S: Serve<Req = Call, Resp = Reply>> Serve for Guarded<S> {
    type Req = Call;
    type Resp = Reply;

    async fn serve(self, context: Context, mut call: Call) -> Result<Reply, ServerError> {
        let limits = match self.admit(&mut call) {
            Ok(limits) => limits,
            Err(error) => return Ok(rejection(&call, error)),
        };
        let mut reply = self.service.serve(context, call).await?;
        let read = match &mut reply {
            Reply::Read(Ok(bytes)) => std::slice::from_mut(bytes),
            Reply::ReadInBackground(Ok(reply)) => std::slice::from_mut(&mut reply.read),
            Reply::ReadRanges(Ok(all)) => all,
            _ => &mut [],
        };
        for (bytes, limit) in read.iter_mut().zip(limits) {
            trim(bytes, limit);
        }
        Ok(reply)
    }
}

impl<S> Guarded<S> {
    fn admit(&self, call: &mut Call) -> Result<Limits, BlockError> {
        let principal = match self.caller {
            Caller::Certified { principal, .. } => principal,
            Caller::Local { .. } => return Ok(Limits::new()),
            Caller::Open if self.keyring.allows_plain() => return Ok(Limits::new()),
            Caller::Open | Caller::Anonymous => {
                return Err(BlockError::Denied("the caller has no identity".to_owned()));
            }
        };
        self.gate.admit(&self.caller).map_err(BlockError::Denied)?;
        if !roles(call).contains(&principal.role) {
            let why = format!("{principal} may not call {}", call.name());
            return Err(BlockError::Denied(why));
        }
        let is_peer = principal.role == Minion && self.keyring.principal() != Some(principal);
        if is_peer && matches!(call, Call::ChangeDisk { .. }) {
            return Err(BlockError::Denied(
                "it is the disk of another minion".to_owned(),
            ));
        }
        if self.keyring.allows_plain() {
            // Until all machines have joined, chains carry appends of mounts without an identity.
            return Ok(Limits::new());
        }
        self.authorize(principal.id, call)
    }

    fn authorize(&self, caller: IdentityId, call: &mut Call) -> Result<Limits, BlockError> {
        let holds = |capability: &Capability, block: BlockId, rights: &[Right]| {
            let verified = self.gate.verify(capability, block)?;
            let terms = verified.terms();
            let fits = terms.identity == caller && rights.contains(&terms.right);
            fits.then_some(verified)
                .ok_or(BlockError::Unauthorized(block))
        };
        let readable = |capability: &Capability, block: BlockId, wanted: &[(u32, u32)]| {
            // A writer may read its block, which contains only its own bytes.
            let verified = holds(capability, block, &[Read, Write])?;
            let Some(ranges) = &verified.terms().ranges else {
                return Ok(Limits::new());
            };
            let around = |(start, end): &(u32, u32)| {
                let found = ranges
                    .iter()
                    .find(|range| range.start <= *start && *end <= range.end);
                found.cloned().ok_or(BlockError::Unauthorized(block))
            };
            wanted.iter().map(around).collect()
        };
        match call {
            Call::Append { append } => self.authorize_append(caller, append)?,
            Call::Sync {
                capability, block, ..
            } => drop(holds(capability, *block, &[Write])?),
            Call::Read {
                capability,
                block,
                start,
                end,
            }
            | Call::ReadInBackground {
                capability,
                block,
                start,
                end,
            } => return readable(capability, *block, &[(*start, *end)]),
            Call::ReadRanges {
                capability,
                block,
                ranges,
            } => return readable(capability, *block, ranges),
            Call::GivenUp { capability, block } | Call::Cuts { capability, block } => {
                drop(holds(capability, *block, &[Read])?)
            }
            Call::Measure { capability, .. }
            | Call::Look { capability, .. }
            | Call::Held { capability, .. } => {
                holds(capability, Capability::ALL_BLOCKS, &[Inspect])?;
            }
            Call::Probe { addresses, .. } => retain_tcp(addresses),
            Call::Whoami { .. }
            | Call::ChangeDisk { .. }
            | Call::Standby { .. }
            | Call::ReadStandby { .. }
            | Call::Summon { .. }
            | Call::Gaps { .. }
            | Call::Fence { .. }
            | Call::Master { .. }
            | Call::Lineage { .. } => {}
        }
        Ok(Limits::new())
    }

    /// Accepts an append from the capability's holder, or from a minion earlier in its chain.
    fn authorize_append(&self, caller: IdentityId, append: &mut Append) -> Result<(), BlockError> {
        let verified = self.gate.verify(&append.capability, append.block)?;
        let (terms, chain) = (verified.terms(), verified.replicas());
        let own = self.keyring.principal().map(|principal| principal.id);
        // The minions of one machine may share an identity, which then appears more than once.
        let is_own = |minion: &IdentityId| Some(*minion) == own;
        let positions = chain
            .iter()
            .position(is_own)
            .zip(chain.iter().rposition(is_own));
        let (first, last) = positions.ok_or(BlockError::Unauthorized(append.block))?;
        let (upstream, downstream) = (&chain[..last], &chain[first + 1..]);
        let mut parties = downstream.iter().chain([&terms.identity]);
        let fits = terms.right == Write
            && terms.session == append.session.0
            && (terms.identity == caller || upstream.contains(&caller))
            && append.chain.len() <= downstream.len()
            && !parties.any(|identity| self.gate.is_revoked(*identity));
        for (_, addresses) in &mut append.chain {
            retain_tcp(addresses);
        }
        fits.then_some(())
            .ok_or(BlockError::Unauthorized(append.block))
    }
}

/// Removes socket addresses. A daemon trusts every caller on its socket, so a remote caller must not
/// direct this minion there.
fn retain_tcp(addresses: &mut Vec<String>) {
    addresses.retain(|text| matches!(text.parse(), Ok(Address::Tcp(_))));
}

/// Returns the roles that may make a call. Most calls need a capability too.
fn roles(call: &Call) -> &'static [Role] {
    match call {
        Call::Append { .. } | Call::Sync { .. } | Call::Read { .. } => &[Client, Minion],
        Call::GivenUp { .. } | Call::ReadInBackground { .. } => &[Minion],
        Call::Measure { .. } | Call::Look { .. } | Call::Held { .. } => &[Master, Admin],
        Call::Standby { .. } | Call::ReadStandby { .. } | Call::Lineage { .. } => &[Master],
        Call::Summon { .. } | Call::Gaps { .. } | Call::Fence { .. } => &[Master],
        Call::Master { .. } | Call::ReadRanges { .. } | Call::Cuts { .. } => &[Client],
        Call::Probe { .. } => &[Admin],
        Call::ChangeDisk { .. } => &[Minion, Admin],
        Call::Whoami { .. } => &[Client, Minion, Master, Admin],
    }
}

/// Returns the reply that rejects a call.
pub(super) fn rejection(call: &Call, error: BlockError) -> Reply {
    match call {
        Call::Append { .. } => Reply::Append(Err(error)),
        Call::Sync { .. } => Reply::Sync(Err(error)),
        Call::Read { .. } => Reply::Read(Err(error)),
        Call::ReadRanges { .. } => Reply::ReadRanges(Err(error)),
        Call::ReadInBackground { .. } => Reply::ReadInBackground(Err(error)),
        Call::GivenUp { .. } => Reply::GivenUp(Err(error)),
        Call::Gaps { .. } => Reply::Gaps(Err(error)),
        Call::Fence { .. } => Reply::Fence(Err(error)),
        Call::Cuts { .. } => Reply::Cuts(Err(error)),
        Call::Measure { .. } => Reply::Measure(Err(error)),
        Call::Look { .. } => Reply::Look(Err(error)),
        Call::Held { .. } => Reply::Held(Err(error)),
        Call::Standby { .. } => Reply::Standby(Err(error)),
        Call::ReadStandby { .. } => Reply::ReadStandby(Err(error)),
        Call::Lineage { .. } => Reply::Lineage(Err(error)),
        Call::Probe { .. } => Reply::Probe(Err(error.to_string())),
        Call::ChangeDisk { .. } => Reply::ChangeDisk(Err(DiskRefusal::Declined(error.to_string()))),
        Call::Summon { .. } => Reply::Summon(Err(error)),
        Call::Master { .. } => Reply::Master(Err(error)),
        Call::Whoami { .. } => Reply::Whoami(None),
    }
}

/// Removes the bytes outside `limit`. The store has verified each piece, so a new checksum hides no
/// damage. `read` must have one slice for each piece.
pub(super) fn trim(read: &mut BlockBytes, limit: Range<u32>) {
    assert_eq!(
        read.pieces.len(),
        read.bytes.0.len(),
        "one slice for each piece"
    );
    for (piece, bytes) in read.pieces.iter_mut().zip(&mut read.bytes.0) {
        let inside = |offset: u32| offset.saturating_sub(piece.block_offset).min(piece.len);
        let (from, to) = (inside(limit.start), inside(limit.end));
        if to - from < piece.len {
            *bytes = bytes.slice(from as usize..to as usize);
            piece.block_offset += from;
            piece.file_offset = piece.file_offset.saturating_add(u64::from(from));
            piece.len = to - from;
            piece.crc = Crc32c::of(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::{block::Piece, id::InodeId, payload::Gathered};

    fn read(mut at: u32, parts: [&'static str; 3]) -> BlockBytes {
        let piece = |part: &str| {
            let (block_offset, len) = (at, u32::try_from(part.len()).unwrap());
            at += len;
            Piece {
                block_offset,
                len,
                crc: Crc32c::of(part.as_bytes()),
                inode: InodeId(2),
                file_offset: u64::from(block_offset),
                sequence: 0,
            }
        };
        BlockBytes {
            pieces: parts.map(piece).into(),
            bytes: Gathered(parts.map(Into::into).into()),
        }
    }

    #[test]
    fn outer_pieces_lose_the_bytes_beyond_the_limit() {
        let mut whole = read(10, ["abc", "def", "ghi"]);
        trim(&mut whole, 12..17);
        assert_eq!(whole, read(12, ["c", "def", "g"]));
    }
}
