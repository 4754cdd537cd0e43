//! Issues capabilities as replies and orders leave the master (T4), and advances the number of their key
//! every hour (T7).
//!
//! The log, the reply cache and the order queue hold none. They thus contain no secret, and a
//! repeated reply or order always gets the current key.
//!
//! Minions accept the previous number too, so a capability lasts between one and two hours.

mod minions;

use crate::trust::{access::Access, state::TrustState};
use dfs_meta::command::Act;
use dfs_proto::{
    block::{BlockPlace, Capability},
    change::Changed,
    error::FsError,
    extent::Extent,
    id::{BlockId, MinionId, SessionId},
    service::{MasterResponse as Reply, Rights, SnapshotAnswer},
    view::{Content, Layout},
};
use dfs_trust::{Authority, BlockKey, BlockKeys, IdentityId, Right, Terms};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

pub(crate) use minions::equip;

/// The access that a capability grants.
enum Permit {
    /// Read these ranges, or the whole block.
    Read(Option<Vec<Range<u32>>>),
    /// Append in this session, sync, and read back.
    Write(SessionId),
    /// List and verify replicas.
    Inspect,
}

/// Signs for one identity with the current key number.
struct Signer<'a> {
    trust: &'a TrustState,
    authority: Arc<Authority>,
    key_number: u64,
    holder: IdentityId,
    keys: BTreeMap<MinionId, BlockKey>,
}

impl Signer<'_> {
    /// Returns a signer, or `None` if the master has no authority.
    pub(crate) fn new(trust: &TrustState, holder: IdentityId) -> Option<Signer<'_>> {
        Some(Signer {
            trust,
            authority: trust.authority()?,
            key_number: trust.key_number(),
            holder,
            keys: BTreeMap::new(),
        })
    }

    /// The holder's keys, if it is a minion.
    fn block_keys(&self) -> BlockKeys {
        self.authority.block_keys(self.holder, self.key_number)
    }

    /// Signs a capability for these minions. For a write, they must be in chain order.
    fn sign(&mut self, permit: Permit, block: BlockId, minions: &[MinionId]) -> Capability {
        let (right, session, ranges) = match permit {
            Permit::Read(ranges) => (Right::Read, 0, ranges),
            Permit::Write(session) => (Right::Write, session.0, None),
            Permit::Inspect => (Right::Inspect, 0, None),
        };
        let key_number = self.key_number;
        let terms = Terms {
            right,
            key_number,
            identity: self.holder,
            session,
            ranges,
        };
        for minion in minions {
            self.keys.entry(*minion).or_insert_with(|| {
                let owner = self.trust.owners.of_minion(*minion);
                self.authority
                    .block_key(owner.unwrap_or(Capability::UNIDENTIFIED), key_number)
            });
        }
        let keys = minions.iter().map(|minion| &self.keys[minion]);
        let signed =
            dfs_trust::Capability::sign(terms, self.trust.host.filesystem.0, block.0, keys);
        Capability(signed.to_bytes().into())
    }
}

/// Maximum replicas in a signed layout. Each adds up to 80 bytes to a message of at most 2 MiB. The
/// usual 512 extents always fit.
const REPLICAS_MAX: usize = 8192;

/// Adds the caller's capabilities to a reply for `session`.
pub(crate) fn sign_reply(
    trust: &TrustState,
    access: &Access,
    session: SessionId,
    reply: &mut Reply,
) {
    let Some(holder) = access.principal() else {
        return;
    };
    let all = all_blocks_in(reply);
    if all.is_empty() {
        return;
    }
    let Some(mut signer) = Signer::new(trust, holder.id) else {
        return;
    };
    let rights = access.rights();
    for blocks in all {
        sign(&mut signer, rights, session, blocks);
    }
}

fn sign(signer: &mut Signer<'_>, rights: Rights, session: SessionId, blocks: Blocks<'_>) {
    match blocks {
        Blocks::New(_) if rights.read_only => {}
        Blocks::New(place) => {
            place.capability = signer.sign(Permit::Write(session), place.block, &place.replicas);
        }
        Blocks::Stored(layout) => {
            shorten(layout, REPLICAS_MAX);
            // Files of many directories and owners share a block.
            let is_limited = rights.below.is_some() || rights.squash;
            let mut limits = is_limited.then(|| ranges(&layout.extents));
            for place in &mut layout.blocks {
                let own = limits
                    .as_mut()
                    .map(|all| all.remove(&place.block).unwrap_or_default());
                place.capability = signer.sign(Permit::Read(own), place.block, &place.replicas);
            }
        }
    }
}

/// Returns the caller's capability to inspect all replicas of a minion.
pub(crate) fn inspection(trust: &TrustState, access: &Access, minion: MinionId) -> Capability {
    match access
        .principal()
        .and_then(|holder| Signer::new(trust, holder.id))
    {
        Some(mut signer) => signer.sign(Permit::Inspect, Capability::ALL_BLOCKS, &[minion]),
        None => Capability::default(),
    }
}

/// The part of a reply that names blocks.
enum Blocks<'a> {
    New(&'a mut BlockPlace),
    Stored(&'a mut Layout),
}

/// The layouts of files in a reply.
pub(crate) fn layouts_in(reply: &mut Reply) -> impl Iterator<Item = &mut Layout> {
    all_blocks_in(reply)
        .into_iter()
        .filter_map(|blocks| match blocks {
            Blocks::Stored(layout) => Some(layout),
            Blocks::New(_) => None,
        })
}

fn all_blocks_in(reply: &mut Reply) -> Vec<Blocks<'_>> {
    match reply {
        Reply::Acquire(Ok(acquired)) | Reply::Preview(Ok(acquired)) => {
            let contents = acquired
                .answer
                .iter_mut()
                .filter_map(|one| one.content.as_mut());
            contents.filter_map(layout_of).map(Blocks::Stored).collect()
        }
        reply => Vec::from_iter(blocks_in(reply)),
    }
}

fn blocks_in(reply: &mut Reply) -> Option<Blocks<'_>> {
    let layout = match reply {
        Reply::Locate(Ok(located)) => &mut located.answer,
        Reply::View(Ok(viewed))
        | Reply::Claim(Ok(viewed))
        | Reply::RenameAndOpen(Ok((_, Some(Ok(viewed))))) => layout_of(&mut viewed.answer.content)?,
        Reply::Past(Ok(past)) => match &mut past.answer {
            SnapshotAnswer::View(view) => layout_of(&mut view.content)?,
            _ => return None,
        },
        Reply::Change(Ok(changed)) => match &mut changed.answer {
            Changed::Placed { place, .. } => return Some(Blocks::New(place)),
            Changed::Opened(view) => layout_of(&mut view.content)?,
            _ => return None,
        },
        _ => return None,
    };
    (!layout.blocks.is_empty()).then_some(Blocks::Stored(layout))
}

fn layout_of(content: &mut Content) -> Option<&mut Layout> {
    match content {
        Content::Extents(layout) => Some(layout),
        Content::Inline(_) => None,
    }
}

/// Ends a layout before the first extent whose block exceeds a budget of replicas.
fn shorten(layout: &mut Layout, budget: usize) {
    let costs = layout
        .blocks
        .iter()
        .map(|place| (place.block, place.replicas.len()));
    if costs.clone().map(|(_, cost)| cost).sum::<usize>() <= budget {
        return;
    }
    let (mut omitted, mut spent): (BTreeMap<_, _>, _) = (costs.collect(), 0);
    for (index, extent) in layout.extents.iter().enumerate() {
        spent += omitted.get(&extent.block).unwrap_or(&0);
        if spent > budget {
            layout.until = extent.file_offset;
            layout.extents.truncate(index);
            break;
        }
        omitted.remove(&extent.block);
    }
    layout
        .blocks
        .retain(|place| !omitted.contains_key(&place.block));
}

/// Returns the bytes of each block that the extents use. Adjacent ranges are merged, because a client
/// fetches them in one read.
fn ranges(extents: &[Extent]) -> BTreeMap<BlockId, Vec<Range<u32>>> {
    let mut sorted = extents.to_vec();
    sorted.sort_unstable_by_key(|extent| extent.block_offset);
    let mut all: BTreeMap<_, Vec<Range<u32>>> = BTreeMap::new();
    for extent in sorted {
        let ranges = all.entry(extent.block).or_default();
        match ranges.last_mut() {
            Some(last) if extent.block_offset <= last.end => {
                last.end = last.end.max(extent.block_end())
            }
            _ => ranges.push(extent.block_offset..extent.block_end()),
        }
    }
    all
}

/// How long one key number signs capabilities.
const PERIOD: Duration = Duration::from_secs(3600);

impl TrustState {
    /// Rotates the keys of a secured file system if they are due. The timer outlives a leadership.
    pub(crate) async fn rotate_if_due(&self, now: Duration) -> Result<(), FsError> {
        let since = self.secrets.key_number_since(self.key_number(), now);
        if self.is_secured() && now >= since + PERIOD {
            self.rotate_block_keys(1).await?;
            self.secrets.key_number_since(self.key_number(), now);
        }
        Ok(())
    }

    /// The number of the block keys that sign capabilities now.
    pub fn key_number(&self) -> u64 {
        self.key_number.load(Ordering::Relaxed)
    }

    /// Advances the block keys. Two steps expire all capabilities with each minion's next heartbeat.
    pub async fn rotate_block_keys(&self, steps: u64) -> Result<(), FsError> {
        self.act(Act::RotateKeys { steps }).await?;
        self.key_number
            .fetch_max(self.reader.key_number()?, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds consecutive extents of ten bytes from (block, block offset).
    fn extents(parts: &[(u64, u32)]) -> Vec<Extent> {
        let extent = |(index, &(block, block_offset)): (u64, _)| Extent {
            file_offset: index * 10,
            len: 10,
            block: BlockId(block),
            block_offset,
        };
        (0..).zip(parts).map(extent).collect()
    }

    #[test]
    fn ranges_merge_neighbours_and_clones_but_leave_gaps() {
        let found = ranges(&extents(&[(1, 10), (2, 20), (1, 0), (1, 5), (1, 21)]));
        assert_eq!(found[&BlockId(1)], [0..20, 21..31]);
    }

    #[test]
    fn a_layout_of_too_many_blocks_ends_early() {
        let place = |block| BlockPlace {
            block: BlockId(block),
            replicas: vec![MinionId(1), MinionId(2)],
            sealed: None,
            placement: 0,
            capability: Capability::default(),
        };
        let mut layout = Layout {
            extents: extents(&[(3, 0), (1, 0), (3, 10), (2, 0), (1, 10)]),
            blocks: [1, 2, 3].map(place).into(),
            from: 0,
            until: u64::MAX,
        };
        shorten(&mut layout, 6);
        assert_eq!(layout.until, u64::MAX);
        shorten(&mut layout, 5);
        assert_eq!((layout.extents.len(), layout.until), (3, 30));
        assert_eq!(layout.blocks, [1, 3].map(place));
    }
}
