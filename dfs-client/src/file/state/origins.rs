//! Remembers the content that each page of a mapping had before the program changed it. Pure.
//!
//! The kernel writes back whole pages, so only a comparison with that *origin* reveals the program's
//! bytes. A page's origin is normally the file as this client sees it, and needs no record. Before that
//! view changes without the kernel, the old one is retained. This copies a layout and fetches no data,
//! because blocks are append-only.

use super::{committed::Committed, content::Content};
use crate::{cache::Extents, record::PageOrigins};
use bytes::Bytes;
use dfs_host::journal::Recorded;
use dfs_proto::{extent::FileRange, session::late::Stamp};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A handover omits a larger layout, because programs wait meanwhile.
const RECORDED_EXTENTS_MAX: usize = 1 << 16;

/// The whole file.
pub(crate) const ALL: FileRange = FileRange {
    start: 0,
    end: u64::MAX,
};

/// An earlier view of a file.
#[derive(Debug)]
pub(crate) struct Former {
    /// The value of [`Origins::era`] until the view changed.
    era: u64,
    pub(crate) version: u64,
    pub(crate) size: u64,
    pub(crate) content: Content,
    /// The uncommitted writes, oldest first.
    pub(crate) writes: Vec<(u64, Bytes)>,
}

impl Former {
    /// Returns the origins in a predecessor's record as one view.
    pub(super) fn of(record: Option<&PageOrigins>) -> Former {
        let mut extents = Extents::default();
        for layout in record.iter().flat_map(|record| &record.layouts) {
            extents.learn(layout.clone(), None);
        }
        Former {
            era: 0,
            version: record
                .and_then(|record| record.stamp.version)
                .unwrap_or_default(),
            size: u64::MAX,
            content: Content::Extents(extents),
            writes: record
                .map(|record| record.bytes.clone())
                .unwrap_or_default(),
        }
    }
}

/// Returns the parts of `range` that none of the `writes` replaces. Only those need a layout.
pub(crate) fn unwritten(range: FileRange, writes: &[(u64, Bytes)]) -> Vec<FileRange> {
    let mut written = RangeMap::default();
    for (at, bytes) in writes {
        let part = FileRange::of(*at, bytes.len() as u64).overlap(range);
        if !part.is_empty() {
            written.insert(part, ());
        }
    }
    gaps(range, written.iter().map(|(part, ())| part))
}

/// The origin of an outdated page: an earlier view, with the first so many of its writes.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) former: Arc<Former>,
    pub(crate) writes: usize,
}

/// The ranges of uncommitted data that came from a mapping, each with its origin if that is outdated.
pub(crate) type Pages = RangeMap<Option<Origin>>;

/// The origins of the pages in the kernel.
#[derive(Debug, Default)]
pub(crate) struct Origins {
    outdated: RangeMap<Origin>,
    /// The kernel may have pages.
    pub(crate) has_pages: bool,
    /// The number of times that the view has changed without the kernel.
    pub(crate) era: u64,
    /// The time at which the master last confirmed the layout. A compaction sends no recall.
    pub(crate) confirmed_at: Duration,
    /// The cached layout may lack the origins of pages that were read with an earlier one.
    pub(crate) lacks_layout: bool,
    /// A task is invalidating the outdated pages.
    pub(crate) is_dropping: bool,
    /// The journal's copy for a successor, and the data version and number of extents that it has.
    pub(crate) recorded: Option<Recorded>,
    pub(crate) recorded_layout: Option<(u64, usize)>,
}

impl Origins {
    pub(crate) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Records that the kernel has the present bytes of `range`, after a read or a write.
    pub(crate) fn renew(&mut self, range: FileRange) {
        self.has_pages = true;
        self.outdated.remove(range);
    }

    /// Records that the kernel has dropped all pages.
    pub(crate) fn clear(&mut self) {
        (self.outdated, self.has_pages) = Default::default();
    }

    /// Records that the kernel has dropped the pages that were outdated in `era`.
    pub(crate) fn clear_before(&mut self, era: u64) {
        self.outdated.retain(|origin| origin.former.era >= era);
    }

    /// Copies the present view.
    pub(crate) fn retain(&self, committed: &Committed, writes: Vec<(u64, Bytes)>) -> Arc<Former> {
        Arc::new(Former {
            era: self.era,
            version: committed.attr.data_version,
            size: committed.attr.size,
            content: committed.content.clone(),
            writes,
        })
    }

    /// Makes `former` the origin of all pages that are not outdated already.
    pub(crate) fn outdate(&mut self, former: Arc<Former>) {
        let writes = former.writes.len();
        let origin = Origin { former, writes };
        for gap in gaps(ALL, self.outdated.iter().map(|(range, _)| range)) {
            self.outdated.insert(gap, origin.clone());
        }
    }

    /// Returns the record for a successor. All writes are committed.
    pub(crate) fn record(&self, committed: &Committed) -> PageOrigins {
        let mut stamp = Stamp::of(&committed.attr);
        stamp.mtime.take_if(|_| self.has_outdated());
        let (mut layouts, mut bytes) = (Vec::new(), Vec::new());
        let current = gaps(ALL, self.outdated.iter().map(|(range, _)| range));
        let current = current
            .into_iter()
            .map(|range| (range, &committed.content, &[][..]));
        let outdated = self
            .outdated
            .iter()
            .map(|(range, Origin { former, .. })| (range, &former.content, &former.writes[..]));
        for (range, content, writes) in current.chain(outdated) {
            let mut head = None;
            match content {
                Content::Inline(inline) => {
                    layouts.extend(Extents::none().layouts(range));
                    head = Some((0, inline.clone()));
                }
                Content::Extents(extents) if extents.count() > RECORDED_EXTENTS_MAX => {}
                Content::Extents(extents) => layouts.extend(extents.layouts(range)),
            }
            bytes.extend(head.iter().chain(writes).filter_map(|(at, all)| {
                let part = FileRange::of(*at, all.len() as u64).overlap(range);
                let index = |offset: u64| usize::try_from(offset - at).expect("inside the bytes");
                (!part.is_empty())
                    .then(|| (part.start, all.slice(index(part.start)..index(part.end))))
            }));
        }
        PageOrigins {
            stamp,
            layouts,
            bytes,
        }
    }

    /// Adds `range` to `pages`, with its origins.
    pub(crate) fn add_to(&self, pages: &mut Pages, range: FileRange) {
        pages.insert(range, None);
        for (part, origin) in self.outdated.within(range) {
            pages.insert(part, Some(origin.clone()));
        }
    }
}

/// The end and the value of each range, by its start.
#[derive(Debug)]
pub(crate) struct RangeMap<T>(BTreeMap<u64, (u64, T)>);

impl<T> Default for RangeMap<T> {
    fn default() -> Self {
        RangeMap(BTreeMap::new())
    }
}

impl<T: Clone> RangeMap<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (FileRange, &T)> {
        self.within(FileRange::of(0, u64::MAX))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.values_mut().map(|(_, value)| value)
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        self.0.retain(|_, (_, value)| keeps(value));
    }

    /// Returns the entries in order, clipped to `range`.
    pub(crate) fn within(&self, range: FileRange) -> impl Iterator<Item = (FileRange, &T)> {
        let before = self.0.range(..range.start).next_back();
        let all = before
            .into_iter()
            .chain(self.0.range(range.start..range.end));
        all.map(move |(&start, &(end, ref value))| (FileRange { start, end }.overlap(range), value))
            .filter(|(part, _)| !part.is_empty())
    }

    pub(crate) fn insert(&mut self, range: FileRange, value: T) {
        self.remove(range);
        self.0.insert(range.start, (range.end, value));
    }

    pub(crate) fn remove(&mut self, range: FileRange) {
        while let Some((&start, &(end, _))) = self.0.range(..range.end).next_back()
            && end > range.start
            && !range.is_empty()
        {
            let (_, value) = self.0.remove(&start).expect("was just found");
            if end > range.end {
                self.0.insert(range.end, (end, value.clone()));
            }
            if start < range.start {
                self.0.insert(start, (range.start, value));
            }
        }
    }
}

/// Returns the parts of `range` between those that are `taken`, which lie inside it in order.
pub(super) fn gaps(range: FileRange, taken: impl Iterator<Item = FileRange>) -> Vec<FileRange> {
    let mut at = range.start;
    let all = taken
        .chain([FileRange::of(range.end, 0)])
        .map(|next| FileRange {
            start: std::mem::replace(&mut at, next.end),
            end: next.start,
        });
    all.filter(|gap| !gap.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_range_map_agrees_with_a_map_of_bytes(
            steps in prop::collection::vec((0u64..40, 1u64..20, prop::option::of(0u8..9)), 0..12),
            (start, len) in (0u64..40, 0u64..30),
        ) {
            let (mut map, mut oracle) = (RangeMap::default(), BTreeMap::new());
            for (at, len, value) in steps {
                match value {
                    Some(value) => map.insert(FileRange::of(at, len), value),
                    None => map.remove(FileRange::of(at, len)),
                }
                oracle.extend((at..at + len).map(|at| (at, value)));
            }
            let range = FileRange::of(start, len);
            let free = gaps(range, map.within(range).map(|(part, _)| part));
            let parts = map.within(range).map(|(part, value)| (part, Some(*value)));
            let parts = parts.chain(free.into_iter().map(|gap| (gap, None)));
            let mut found = Vec::from_iter(parts.flat_map(|(part, value)| (part.start..part.end).map(move |at| (at, value))));
            found.sort_unstable();
            let wanted = (start..start + len).map(|at| (at, oracle.get(&at).copied().flatten()));
            prop_assert_eq!(found, Vec::from_iter(wanted));
        }
    }
}
