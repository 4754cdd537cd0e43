//! Decides a file's next commit, and applies the master's answer. Pure.

use super::{Batch, Committed, Content, Stage, State};
use crate::{link::Source, write::Sent};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    change::{CommitBytes, FileCommit},
    extent::Extent,
    id::BlockId,
    time::Timestamp,
    view::EXTENTS_PER_COMMIT_MAX,
};
use std::time::Duration;

/// The contents of the next commit.
pub(in crate::file) struct Proposal {
    /// The last batch included.
    pub(in crate::file) upto: u64,
    pub(in crate::file) commit: FileCommit,
    pub(in crate::file) extents: Vec<Extent>,
    pub(in crate::file) blocks: Vec<BlockId>,
}

impl Proposal {
    pub(crate) fn exceeds(&self, size: u64) -> bool {
        self.extents.iter().any(|one| one.range().end > size)
    }

    /// Applies a local commit to the cached content.
    fn apply(&self, committed: &mut Committed, done: &[Batch]) {
        if let CommitBytes::Inline { offset, bytes, .. } = &self.commit.bytes {
            committed.content.write_inline(*offset, bytes);
            return;
        }
        if let Content::Inline(_) = &committed.content {
            committed.content = Content::Extents(crate::cache::Extents::none());
        }
        let Content::Extents(known) = &mut committed.content else {
            return;
        };
        let sent = done.iter().filter_map(Batch::sent);
        let places: Vec<_> = sent.flat_map(|s| &s.places).collect();
        for extent in &self.extents {
            match places.iter().find(|p| p.block == extent.block) {
                Some(place) => known.put(*extent, place),
                // Formerly inline data may be in a block that no batch uses.
                None => {
                    committed.doubt();
                    return;
                }
            }
        }
    }
}

/// The next step of the commit loop.
pub(crate) enum Next {
    /// Nothing is ready.
    Nothing,
    /// Propose this commit.
    Propose(Proposal),
    /// The content may have changed: check it before proposing inline data or pages of a mapping.
    Ask,
    /// This batch can no longer be inline: send it to minions.
    Send(u64),
    /// These inline bytes of this data version must move to a block together with the batch.
    Move(Bytes, u64),
}

impl State {
    /// Applies an accepted commit, and returns its batches.
    pub(in crate::file) fn accept(
        &mut self,
        proposal: &Proposal,
        attr: &Attr,
        source: Source,
        now: Duration,
    ) -> Vec<Batch> {
        let done = self.buffer.pop_committed(proposal.upto);
        self.note_sent();
        // A commit that has crossed a recall has not waited for the readers, so an fsync must (L3).
        if source.stamp.is_none() && done.iter().any(|batch| !batch.pages.is_empty()) {
            self.unawaited = Some(source.index);
        }
        if self.committed.is_next(attr) && !proposal.exceeds(attr.size) {
            // This commit is the only change, so the cached content needs no view.
            proposal.apply(&mut self.committed, &done);
            self.origins.confirmed_at = now;
        } else if attr.data_version > self.committed.attr.data_version {
            // Another client also changed the file, or the master has clipped the commit.
            self.committed.doubt();
        }
        self.durability
            .add_unsynced(done.iter().flat_map(Batch::unsynced));
        match source.deferred {
            0 => self.committed.update(attr, source.index),
            // The attributes are a prediction, which replies from before the change must not replace.
            number => (self.committed.attr, self.committed.deferred) = (attr.clone(), number),
        }
        self.base.stamp.committing = None;
        done
    }

    /// Decides the next step. `moved` is a copy of the inline bytes in a block, with their data version.
    pub(crate) fn next(&self, moved: Option<&(Sent, u64)>, now: Duration) -> Next {
        if self.doubt(now).is_some() {
            return Next::Ask;
        }
        let Some(front) = self.buffer.batches().front() else {
            return Next::Nothing;
        };
        if matches!(front.stage, Stage::Inline) {
            // An inline commit repeats the old bytes between its segments, so they must be current.
            if self.committed.stale {
                return Next::Ask;
            }
            let inlined = self
                .committed
                .content
                .inlined(self.committed.attr.size, &front.segments);
            let Some((offset, bytes)) = inlined.filter(|_| !self.overhangs()) else {
                return Next::Send(front.number);
            };
            let data_version = self.committed.attr.data_version;
            let bytes = CommitBytes::Inline {
                offset,
                bytes,
                data_version,
            };
            return Next::Propose(self.proposal(&[front], bytes, Vec::new()));
        }
        let mut extents: Vec<Extent> = Vec::new();
        let mut from_inline = None;
        // A file is either inline or in blocks, so its first extents must include the inline bytes.
        match (&self.committed.content, moved) {
            (Content::Inline(bytes), _) if bytes.is_empty() => {}
            (Content::Inline(_), Some((sent, version)))
                if *version == self.committed.attr.data_version =>
            {
                extents.extend(&sent.extents);
                from_inline = Some(*version);
            }
            (Content::Inline(bytes), _) => {
                let version = self.committed.attr.data_version;
                return match front.stage {
                    Stage::Sent(_) => Next::Move(bytes.clone(), version),
                    _ => Next::Nothing,
                };
            }
            (Content::Extents(_), _) => {}
        }
        let mut ready: Vec<&Batch> = Vec::new();
        // A later batch must not overtake one that is still in flight (D7).
        for batch in self.buffer.batches() {
            let Stage::Sent(sent) = &batch.stage else {
                break;
            };
            let is_full =
                !ready.is_empty() && extents.len() + sent.extents.len() > EXTENTS_PER_COMMIT_MAX;
            if is_full || batch.is_outdated() {
                break;
            }
            extents.extend(&sent.extents);
            ready.push(batch);
        }
        if ready.is_empty() {
            return Next::Nothing;
        }
        if ready.iter().any(|batch| !batch.pages.is_empty()) {
            // No lease covers pages, so the master must refuse them after any other change.
            from_inline = Some(self.committed.attr.data_version);
        }
        let bytes = CommitBytes::Extents {
            extents: extents.clone(),
            from_inline,
        };
        Next::Propose(self.proposal(&ready, bytes, extents))
    }

    pub(in crate::file) fn proposal(
        &self,
        batches: &[&Batch],
        bytes: CommitBytes,
        extents: Vec<Extent>,
    ) -> Proposal {
        let mut blocks: Vec<BlockId> = extents.iter().map(|e| e.block).collect();
        blocks.dedup();
        let mut mtime = batches.iter().map(|b| b.mtime).max();
        if mtime == Some(self.committed.attr.ctime) && batches.iter().any(|b| !b.pages.is_empty()) {
            // Other clients take equal times for a compaction. The master advances them for an earlier one (N7).
            mtime = Some(Timestamp::EPOCH);
        }
        Proposal {
            upto: batches.last().map_or(0, |b| b.number),
            commit: FileCommit {
                inode: self.committed.attr.inode,
                // The master clips a commit with an earlier count.
                truncations: if self.must_clip() {
                    0
                } else {
                    self.committed.attr.truncations
                },
                mtime: mtime.unwrap_or(self.committed.attr.mtime),
                kill_privileges: batches.iter().any(|b| b.kill_privileges),
                bytes,
            },
            extents,
            blocks,
        }
    }
}
