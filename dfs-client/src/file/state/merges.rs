//! Decides when the kernel's pages become outdated, and merges another client's bytes into them. Pure.
//!
//! The kernel writes back whole pages, and no lease covers them. Their commit is therefore conditional on the
//! data version. After a refusal, the client compares the extents under each page with those of its origin
//! (see `origins`). Where they differ, it takes the file's present bytes wherever the program has changed
//! nothing. Without the origin, the stores fail.

use super::{
    Buffered, Content, Origin, Stage,
    content::plan_of,
    file::State,
    mapping::Mapping,
    origins::{ALL, Former},
    unwritten,
};
use crate::{
    read::{Plan, Source, Span},
    record::PageOrigins,
};
use bytes::Bytes;
use dfs_proto::{
    error::FsError, extent::FileRange, time::Timestamp, timing::ORIGIN_CONFIRMED_FOR, view::View,
};
use std::{sync::Arc, time::Duration};

/// The outcome of a merge.
pub(in crate::file) struct Merged {
    /// The batch has other bytes now.
    pub(in crate::file) is_changed: bool,
    /// The minions have its former bytes, so it must be sent again.
    pub(in crate::file) resends: bool,
    /// Stores may be lost, because their origin was gone.
    pub(in crate::file) lost: Option<FsError>,
}

impl State {
    /// Applies the master's view, at the master's `time`. Returns whether it replaced the content.
    pub(in crate::file) fn learn(
        &mut self,
        view: View,
        index: u64,
        (time, now): (Timestamp, Duration),
    ) -> bool {
        if self.committed.is_overtaken(&view.attr, index, time) && !self.has_write_lease() {
            self.outdate_pages();
        }
        self.origins.confirmed_at = now;
        // An origin must stay readable, so its replicas and its capability must be recent.
        let (renews, retains) = (self.buffer.has_pages(), self.has_mapped_pages());
        let is_replaced = self.committed.learn(view, index, renews, retains);
        self.origins.lacks_layout |=
            is_replaced && self.origins.has_pages && !self.origins.has_outdated();
        is_replaced
    }

    /// Records a write that is about to enter the buffer.
    pub(in crate::file) fn note_write(&mut self, range: FileRange, is_page: bool) {
        if is_page {
            if self.buffer.is_empty() {
                self.buffered = Buffered::Pages;
            }
            self.buffer.note_pages(range, &self.origins);
        } else {
            self.buffered = Buffered::Claimed;
            self.buffer.note_claimed(range);
            self.pages.note_buffered(range);
        }
        // From now on, the kernel's bytes build on this write.
        self.origins.renew(range);
    }

    /// Merges the other clients' bytes into a batch. Returns `None` if the file has changed again since `era`,
    /// because `fetched` then lacks that change.
    pub(in crate::file) fn merge(
        &mut self,
        (number, era): (u64, u64),
        fetched: &[Fetched],
    ) -> Option<Merged> {
        let batch = self
            .buffer
            .batch(number)
            .filter(|_| self.origins.era == era)?;
        let (segments, is_lost) = merged(&batch.segments, fetched);
        let is_changed = segments != batch.segments;
        let origins = batch.pages.iter().filter_map(|(_, origin)| origin.as_ref());
        let oldest = origins.map(|origin| origin.former.version).min();
        let lost = is_lost.then(|| FsError::ContentMoved {
            inode: self.committed.attr.inode,
            expected: oldest.unwrap_or_default(),
            now: self.committed.attr.data_version,
        });
        if is_changed {
            // The kernel's pages and later batches build on the bytes before the merge.
            self.outdate_pages();
        }
        let batch = self.buffer.batch(number).expect("was just found");
        batch.pages.values_mut().for_each(|origin| *origin = None);
        let resends = is_changed && batch.sent().is_some();
        if resends {
            batch.stage = Stage::Sending;
        }
        (batch.segments, batch.is_merged) = (segments, batch.is_merged || is_changed);
        Some(Merged {
            is_changed,
            resends,
            lost,
        })
    }

    /// Whether a mapping may have dirty pages in the kernel now.
    pub(in crate::file) fn has_mapped_pages(&self) -> bool {
        self.origins.has_pages && self.mapping != Mapping::Impossible
    }

    /// Whether another client could replace extents that pages came from and that are not cached.
    pub(in crate::file) fn lacks_layout(&self) -> bool {
        self.origins.lacks_layout
            && self.has_mapped_pages()
            && !self.has_write_lease()
            && !self.committed.content.covers(ALL)
    }

    /// Retains the present view as the origin of all pages, before it changes without the kernel.
    pub(in crate::file) fn outdate_pages(&mut self) {
        if self.has_mapped_pages() || self.buffer.has_pages() {
            let former = self.origins.retain(&self.committed, self.buffer.copy().0);
            self.buffer.outdate(&former);
            self.origins.outdate(former);
        }
        self.origins.era += 1;
    }

    /// Takes the predecessor's origins. Without its record, they are unknown.
    pub(in crate::file) fn inherit_origins(
        &mut self,
        record: Option<&PageOrigins>,
        is_outdated: bool,
    ) {
        let former = Former::of(record);
        match is_outdated || !former.writes.is_empty() {
            true => self.origins.outdate(Arc::new(former)),
            false => {
                // The layout belongs to the recorded version. The next view shows whether a write followed.
                if record.is_some() {
                    self.committed.attr.data_version = former.version;
                }
                self.committed.content = former.content;
            }
        }
        self.origins.era += 1;
    }
}

/// The reason why replicated pages cannot be proposed yet.
pub(in crate::file) enum Doubt {
    /// The extents under this range are not cached, or may be gone.
    Layout(FileRange),
    /// The file has changed under the pages of this batch.
    Outdated(u64),
}

/// A range under a page whose extents have changed.
pub(crate) struct Difference {
    /// `None` if the origin's extents were not cached.
    pub(in crate::file) old: Option<Span>,
    pub(in crate::file) new: Span,
}

/// The offset of a [`Difference`], its old bytes unless they are gone, and its new ones.
pub(crate) type Fetched = (u64, Option<Bytes>, Bytes);

impl State {
    /// Returns the range from the first to the last page of the first batch.
    pub(crate) fn first_pages(&self) -> FileRange {
        let first = self.buffer.batches().front().into_iter();
        let ranges = first.flat_map(|batch| batch.pages.iter().map(|(range, _)| range));
        let all = ranges.reduce(|all, FileRange { end, .. }| FileRange { end, ..all });
        all.unwrap_or_default()
    }

    pub(crate) fn doubts_layout(&self, range: FileRange, now: Duration) -> bool {
        let is_covered = self.committed.content.covers(range);
        match self.has_write_lease() || self.buffered == Buffered::Claimed {
            // No other client has pages. The content may still be inline, which a commit must know.
            true => !is_covered && self.committed.stale,
            false => !is_covered || now > self.origins.confirmed_at + ORIGIN_CONFIRMED_FOR,
        }
    }

    /// Returns the first doubt about the batches that could be proposed. Later outdated batches wait
    /// for the commit of the earlier ones, so that each merge ends in progress.
    pub(in crate::file) fn doubt(&self, now: Duration) -> Option<Doubt> {
        let batches = self.buffer.batches().iter();
        let ready = batches.take_while(|batch| !matches!(batch.stage, Stage::Sending));
        let front = ready.clone().next()?;
        if front.is_outdated() {
            return Some(Doubt::Outdated(front.number));
        }
        let mut pages = ready.flat_map(|batch| batch.pages.iter());
        let (range, _) =
            pages.find(|(range, origin)| origin.is_none() && self.doubts_layout(*range, now))?;
        Some(Doubt::Layout(range))
    }

    /// Returns the changes under the outdated pages of the first batch, or a range whose extents are not cached.
    pub(crate) fn differences(&self) -> Result<Vec<Difference>, FileRange> {
        let pages = self
            .buffer
            .batches()
            .front()
            .into_iter()
            .flat_map(|batch| batch.pages.iter());
        let (content, size) = (&self.committed.content, self.committed.attr.size);
        let mut differences = Vec::new();
        for (range, origin) in pages {
            let Some(Origin {
                former,
                writes: count,
            }) = origin
            else {
                continue;
            };
            let rest = || FileRange {
                start: range.start,
                ..self.first_pages()
            };
            for new in spans((content, size), &[], range).ok_or_else(rest)? {
                let then = (&former.content, former.size);
                let Some(old) = spans(then, &former.writes[..*count], new.range) else {
                    differences.push(Difference { old: None, new });
                    continue;
                };
                differences.extend(old.into_iter().filter_map(|old| {
                    let new = new
                        .part(old.range)
                        .filter(|new| !is_same(&old.source, &new.source))?;
                    Some(Difference {
                        old: Some(old),
                        new,
                    })
                }));
            }
        }
        Ok(differences)
    }
}

/// Plans `range` of a file with uncommitted `writes`, if the extents between those are cached. Zeros follow the end.
pub(crate) fn spans(
    (content, size): (&Content, u64),
    writes: &[(u64, Bytes)],
    range: FileRange,
) -> Option<Vec<Span>> {
    let (mut plan, mut start) = (Plan::default(), range.start);
    for gap in unwritten(range, writes) {
        plan.push(FileRange::of(start, gap.start - start), Source::Zeros);
        let inside = plan_of(content, gap.overlap(FileRange::of(0, size)), false);
        plan.spans
            .extend(inside.ok().filter(|_| content.covers(gap))?.spans);
        plan.push(gap.overlap(FileRange::of(size, u64::MAX)), Source::Zeros);
        start = gap.end;
    }
    plan.push(FileRange { start, ..range }, Source::Zeros);
    for (at, bytes) in writes {
        if !FileRange::of(*at, bytes.len() as u64)
            .overlap(range)
            .is_empty()
        {
            plan.paint(*at, bytes);
        }
    }
    Some(plan.spans)
}

/// Whether two sources of one range certainly have the same bytes.
fn is_same(one: &Source, other: &Source) -> bool {
    match (one, other) {
        (Source::Zeros, Source::Zeros) => true,
        (Source::Bytes(one), Source::Bytes(other)) => one == other,
        (
            Source::Stored { place, offset, .. },
            Source::Stored {
                place: other,
                offset: at,
                ..
            },
        ) => (place.block, offset) == (other.block, at),
        _ => false,
    }
}

/// Returns `segments` with the new bytes wherever they have the old ones. Where those are gone, the new
/// ones replace all bytes. The second value says that this may have dropped stores.
pub(crate) fn merged(segments: &[(u64, Bytes)], fetched: &[Fetched]) -> (Vec<(u64, Bytes)>, bool) {
    let (mut segments, mut is_lost) = (segments.to_vec(), false);
    for (start, bytes) in &mut segments {
        let from = fetched.partition_point(|(at, ..)| at < start);
        let to = fetched.partition_point(|(at, ..)| *at < *start + bytes.len() as u64);
        if from == to {
            continue;
        }
        let mut copy = bytes.to_vec();
        for (at, old, new) in &fetched[from..to] {
            let skipped = usize::try_from(at - *start).expect("inside a segment");
            for (index, (byte, new)) in copy[skipped..].iter_mut().zip(new).enumerate() {
                if old.as_ref().is_none_or(|old| old[index] == *byte) {
                    is_lost |= old.is_none() && byte != new;
                    *byte = *new;
                }
            }
        }
        *bytes = copy.into();
    }
    (segments, is_lost)
}

#[cfg(test)]
#[path = "merges_tests.rs"]
mod tests;
