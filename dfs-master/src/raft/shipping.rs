//! Standby copies of the log: a lone voter serves its synced bytes to minions, and a recovery rebuilds a log
//! from a copy.
//!
//! A rebuilt log is verified by opening it, as at any start. Damage is reported with file and offset.

mod ranges;

use crate::raft::{
    fault::{GroupError, LogError, stopped},
    group::Group,
    log::{Log, Stored},
    segment::{Anchor, FOLDER, begin_segment, segment_name, write_anchor},
    types::{Members, decode, encode, known, stored_members},
};
use bytes::Bytes;
use dfs_host::{
    disk::{Disk, DiskFile},
    threads,
};
use dfs_meta::command::{Command, Position};
use dfs_proto::{
    id::FilesystemId,
    log::{
        LogEnd,
        record::{Kind, Place, SEGMENT_HEADER_BYTES, SegmentHeader, Spot, Vote},
    },
};
use ranges::Stretch;
use std::{collections::BTreeMap, io, sync::Arc};

pub use ranges::Kinship;

impl Group {
    /// Compares a standby copy with this log.
    pub fn kinship(&self, copy: &LogEnd) -> Result<Kinship, GroupError> {
        let LogEnd {
            end, chain, index, ..
        } = *copy;
        let kinship = self
            .shared
            .journal
            .with(|log| log.kinship(end, chain, index));
        kinship.map_err(stopped)
    }

    /// The synced end of the log, for the leader of `epoch`.
    pub fn synced_end(&self, epoch: u64) -> Result<Option<LogEnd>, GroupError> {
        // Read first: a later index could lie beyond the position.
        let index = *self.shared.journal.synced().borrow();
        let synced = self.shared.journal.with(|log| log.synced_chain());
        Ok(synced.map_err(stopped)?.map(|(end, chain)| LogEnd {
            epoch,
            end,
            chain,
            index,
        }))
    }

    /// Reads at most `most` synced bytes at `from`, and returns them with their position. Returns
    /// `None` if they are not yet synced or already purged.
    pub async fn stretch(
        &self,
        from: Spot,
        most: u32,
    ) -> Result<Option<(Spot, Bytes)>, GroupError> {
        let there = self.shared.journal.with(|log| Ok(log.stretch(from)));
        let Some(Stretch { at, bytes, file }) = there.map_err(stopped)? else {
            return Ok(None);
        };
        let read = move || {
            let mut part = vec![0; usize::try_from(bytes.min(most)).expect("32 bits")];
            let read = file.read_at(&mut part, u64::from(at.offset));
            read.map(|read| (read == part.len()).then_some(part))
        };
        // An old segment may not be in the page cache.
        let read = threads::blocking(read).await.map_err(stopped)?;
        let Some(part) = read.map_err(stopped)? else {
            return Ok(None);
        };
        let is_still = self
            .shared
            .journal
            .with(|log| Ok(log.has_segment(at.segment)));
        Ok(is_still.map_err(stopped)?.then(|| (at, part.into())))
    }

    /// The segment of the log with the entry after `index`; the newest if there is none yet.
    pub async fn segment_after(&self, index: u64) -> Result<u32, GroupError> {
        let found = self
            .shared
            .journal
            .with_free(move |log| Ok(log.segment_after(index)));
        found.await.map_err(stopped)
    }

    /// Retains segments from `from` on for standby minions, up to 64 MiB.
    pub fn hold(&self, from: u32) -> Result<(), GroupError> {
        let held = self.shared.journal.with(|log| {
            log.hold(from);
            Ok(())
        });
        held.map_err(stopped)
    }
}

/// The copied segments that have been placed in the log folder.
#[derive(Clone, Copy, Debug)]
pub struct Copied {
    /// The oldest segment.
    pub oldest: u32,
    /// The copy has every record before this position.
    pub end: Spot,
}

/// Creates a segment file from its first bytes, at the size that its header states. Returns `None`
/// if the header is invalid. The caller writes the rest.
pub fn place_segment(
    disk: &dyn Disk,
    sequence: u32,
    head: &[u8],
) -> io::Result<Option<Arc<dyn DiskFile>>> {
    let Some((header, _)) = SegmentHeader::decode(head) else {
        return Ok(None);
    };
    disk.create_folder(FOLDER)?;
    let file = disk.create(&segment_name(sequence))?;
    file.set_len(u64::from(header.bytes))?;
    file.write_at(&[head], 0)?;
    Ok(Some(file))
}

/// Builds the log that continues tables at position `at`, from copied segments or empty. Returns
/// the index of its last entry.
pub fn rebuild(
    disk: Arc<dyn Disk>,
    filesystem: FilesystemId,
    at: &Position,
    copied: Option<Copied>,
    segment_bytes: u32,
) -> Result<u64, LogError> {
    let unable = |source| LogError::io("make", FOLDER, source);
    let (purged, membership) = known(at).map_err(unable)?.unzip();
    let copied = match copied {
        Some(copied) => copied,
        None => {
            disk.create_folder(FOLDER).map_err(unable)?;
            let header = SegmentHeader {
                sequence: 1,
                bytes: segment_bytes,
                before: 0,
                filesystem,
                marks: true,
            };
            begin_segment(&*disk, &header).map_err(unable)?;
            let end = Spot {
                segment: 1,
                offset: SEGMENT_HEADER_BYTES,
            };
            Copied { oldest: 1, end }
        }
    };
    let anchor = Anchor {
        filesystem,
        oldest: copied.oldest,
        newest: copied.end.segment,
        vote: None,
        purged,
        membership: membership.flatten(),
        synced: copied.end,
    };
    write_anchor(&*disk, &anchor).map_err(unable)?;
    let mut log = Log::open(disk, filesystem, segment_bytes)?;
    let last = log.last();
    if let Some(last) = last {
        // The master that logged the last entry remains the leader.
        log.save_vote(Vote {
            term: last.term,
            node: last.node,
            committed: true,
        })?;
    }
    log.sync_segments()?;
    Ok(last.map_or(0, |last| last.index))
}

/// Makes `member` the only voter of a stopped master's log, unless it is alone already. `commands`
/// receives the last index, and its result is logged first. Returns that index.
pub fn seize(
    disk: Arc<dyn Disk>,
    (filesystem, member): (FilesystemId, u32),
    at: &Position,
    commands: impl FnOnce(u64) -> Vec<Command>,
    segment_bytes: u32,
) -> Result<u64, LogError> {
    let unable = |source| LogError::io("extend", FOLDER, source);
    let (applied, membership) = known(at).map_err(unable)?.unzip();
    let mut log = Log::open(disk, filesystem, segment_bytes)?;
    applied.map_or(Ok(()), |applied| log.align(applied))?;
    let last = log.last().unwrap_or_default();
    let members = match log.memberships.last() {
        Some((_, bytes)) => decode::<Members>(bytes).map_err(unable)?,
        None => stored_members(membership.flatten().as_ref())
            .map_err(unable)?
            .membership()
            .clone(),
    };
    let commands = commands(last.index);
    if members.nodes().all(|(id, _)| *id == member) && commands.is_empty() {
        return Ok(last.index);
    }
    let own = members.get_node(&member).cloned().unwrap_or_default();
    let alone = Members::from(BTreeMap::from([(member, own)]));
    let term = last.term.max(log.vote().map_or(0, |vote| vote.term)) + 1;
    log.save_vote(Vote {
        term,
        node: member,
        committed: true,
    })?;
    let entries = [
        (Kind::Commands, encode(&commands)),
        (Kind::Membership, encode(&alone)),
    ];
    for ((kind, payload), index) in entries.into_iter().zip(last.index + 1..) {
        let (place, payload) = (
            Place {
                term,
                node: member,
                index,
            },
            payload.map_err(unable)?,
        );
        log.append(&[Stored {
            kind,
            place,
            payload,
        }])?;
    }
    log.sync().map(|()| last.index)
}
