//! Defers the commit of a small file to the write-behind window.
//!
//! The cached state shows the bytes as committed at once. Content that is too large to be inline
//! stays in memory until its batch has put it into a block.

use super::state::{Content, File, Stage, State};
use crate::{
    cache::Extents,
    file::draft::{self, DEFERRED_BYTES_MAX, Draft},
    write::Sent,
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    change::{CommitBytes, FileCommit},
    extent::{FileRange, INLINE_BYTES_MAX},
    id::BlockId,
};
use std::collections::BTreeMap;

impl File {
    /// Defers the commit of all dirty data if possible. Returns whether nothing is left to flush.
    pub(crate) fn defer_flush(&self) -> bool {
        let is_sent = {
            let state = self.state.lock();
            state.buffer.is_empty() && !state.is_collected
        };
        is_sent || draft::attempt(&self.core, |draft| self.defer_commit(draft, false)).is_some()
    }

    /// Like [`File::defer_flush`], and the batch syncs the content before it commits it.
    pub(super) fn defer_synced(&self) {
        draft::attempt(&self.core, |draft| self.defer_commit(draft, true));
    }

    fn defer_commit(&self, draft: &mut Draft<'_>, sync: bool) -> Option<()> {
        let _turn = self.changing.try_lock().ok()?;
        let _lane = self.lane.try_lock().ok()?;
        let file = draft.leased(self.inode).filter(|file| file.xattrs == 0)?;
        // The truncation has destroyed the old content, so the new one must not be lost after its close.
        if file.size == 0 && file.truncations > 0 && draft.is_acquired(self.inode) {
            return None;
        }
        let is_ready = self.core.blocks.is_ready(draft.session, file.policy);
        let mut state = self.state.lock();
        if self.is_late(&state) || !state.can_defer(&file, is_ready) {
            return None;
        }
        let (end, base) = (state.buffer.end(), file.data_version);
        let number = state.take().pop()?;
        let mut batch = state.buffer.remove(number)?;
        let content = &mut state.committed.content;
        let (bytes, whole) = match (&batch.stage, content.inlined(file.size, &batch.segments)) {
            (Stage::Inline, Some((offset, bytes))) => {
                content.write_inline(offset, &bytes);
                (
                    CommitBytes::Inline {
                        offset,
                        bytes,
                        data_version: base,
                    },
                    None,
                )
            }
            _ => {
                // Copying frees the large write buffer.
                let head = content.inline().unwrap_or_default();
                let tail = batch.segments.iter().map(|(_, bytes)| &bytes[..]);
                let parts: Vec<&[u8]> = [head].into_iter().chain(tail).collect();
                let whole = Bytes::from(parts.concat());
                *content = Content::Inline(whole.clone());
                (
                    CommitBytes::Extents {
                        extents: Vec::new(),
                        from_inline: (file.size > 0).then_some(base),
                    },
                    Some(whole),
                )
            }
        };
        let commit = FileCommit {
            inode: self.inode,
            truncations: file.truncations,
            mtime: batch.mtime,
            kill_privileges: batch.kill_privileges,
            bytes,
        };
        let (mode, space) = (file.mode, std::mem::take(&mut batch.charges));
        let (attr, source) = draft.defer_commit(
            (file, end),
            commit,
            (whole, sync),
            (space, state.base.writer),
        );
        state.committed.attr.clone_from(&attr);
        state.committed.deferred = source.deferred;
        state.note_sent();
        self.note_base(&mut state);
        self.core
            .attrs
            .learn_own(&attr, base, source, self.core.now());
        drop(state);
        if attr.mode != mode {
            self.core.cache_holder.forget_attributes(self.inode);
        }
        self.core.give_back(batch.bytes);
        Some(())
    }

    /// Records that a batch has committed the file's deferred content to a block.
    pub(crate) fn note_stored(&self, sent: &Sent) {
        let mut extents = Extents::none();
        for extent in &sent.extents {
            let place = sent.places.iter().find(|place| place.block == extent.block);
            extents.put(*extent, place.expect("each extent comes with its place"));
        }
        let mut state = self.state.lock();
        // A later deferred commit has all of these bytes, and more.
        if sent
            .extents
            .last()
            .is_some_and(|last| last.range().end == state.committed.attr.size)
        {
            state.committed.content = Content::Extents(extents);
        }
        state.durability.add_unsynced(sent.unsynced.clone());
    }

    /// Returns the ends of this client's committed bytes that may be unsynced.
    pub(crate) fn unsynced(&self) -> BTreeMap<BlockId, u32> {
        self.state.lock().durability.unsynced().clone()
    }

    /// Applies the attributes after the batch at log index `index`, which ends with change `last`.
    pub(crate) fn settle(&self, attr: &Attr, last: u64, index: u64) {
        let mut state = self.state.lock();
        if state.committed.deferred <= last {
            state.committed.deferred = 0;
            let committing = !state.buffer.batches().is_empty();
            state.committed.observe(attr, index, committing);
            self.note_base(&mut state);
        }
    }
}

impl State {
    /// Whether the dirty data is the only uncommitted data, and either stays inline or completes
    /// a small file that is in memory. The latter needs a block that `is_ready`.
    fn can_defer(&self, file: &Attr, is_ready: bool) -> bool {
        let (buffer, committed) = (&self.buffer, &self.committed);
        let is_current = !committed.stale && committed.attr.data_version == file.data_version;
        let is_alone = buffer.batches().is_empty() && !buffer.is_empty() && !buffer.is_outdated();
        let stays_inline = self.size() <= u64::from(INLINE_BYTES_MAX);
        // `sed -i` changes the owner, which commits, before it writes the rest.
        let has_head = file.data_version == 1
            && committed
                .content
                .inline()
                .is_some_and(|head| head.len() as u64 == file.size);
        let is_whole = (file.size == 0 || has_head)
            && file.size + buffer.dirty_bytes() == buffer.end()
            && !buffer.touches(FileRange::of(0, file.size));
        let fits = stays_inline || is_whole && is_ready && buffer.end() <= DEFERRED_BYTES_MAX;
        is_current && is_alone && fits && committed.content.is_in_log() && !self.errors.is_lost()
    }
}
