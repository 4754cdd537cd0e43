//! Partial cache of one file's extent map.
//!
//! The map is valid for one data version. The owner drops it when another writer changes that
//! version. Pure: no locks, no waiting.

use super::disk::Tag;
use dfs_proto::{
    attr::Attr,
    block::BlockPlace,
    extent::{Extent, FileRange},
    id::BlockId,
    view::Layout,
};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// Maximum cached extents per file (about 25 MB). Beyond it, a part is evicted and fetched again on
/// demand.
const EXTENTS_MAX: usize = 400_000;

/// A file range, classified by the cached layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// Data in a block.
    Stored(Extent),
    /// Zeros.
    Hole(FileRange),
    /// Not cached: ask the master.
    Unknown(FileRange),
}

impl Part {
    /// Returns the file range.
    pub(crate) fn range(&self) -> FileRange {
        match self {
            Part::Stored(extent) => extent.range(),
            Part::Hole(range) | Part::Unknown(range) => *range,
        }
    }
}

/// An extent and the place that came with it. A limited client's capability covers only the extents
/// of one reply, so a later place of the same block is no substitute.
#[derive(Debug, Clone)]
struct Located {
    extent: Extent,
    place: Arc<BlockPlace>,
    /// `None` if the file's version is unknown, as for this client's own writes.
    tag: Option<Tag>,
}

/// The known extents of a file.
#[derive(Debug, Default, Clone)]
pub(crate) struct Extents {
    by_offset: BTreeMap<u64, Located>,
    /// The cached ranges (start -> end), neither overlapping nor adjacent.
    known: BTreeMap<u64, u64>,
    /// The latest place of each block, so that equal places share their memory.
    places: HashMap<BlockId, Arc<BlockPlace>>,
    /// The offset at which the next eviction starts.
    hand: u64,
    /// The range without holes that the last search found. Writes cannot add a hole to it.
    dense: FileRange,
}

impl Extents {
    /// Returns the map of a file without data in blocks.
    pub(crate) fn none() -> Extents {
        let mut extents = Extents::default();
        extents.mark_known(FileRange {
            start: 0,
            end: u64::MAX,
        });
        extents
    }

    /// Caches a layout from the master. `version` is the file to which it belongs, if that is certain.
    pub(crate) fn learn(&mut self, layout: Layout, version: Option<&Attr>) {
        while !self.by_offset.is_empty()
            && self.by_offset.len() + layout.extents.len() > EXTENTS_MAX
        {
            self.evict();
        }
        let range = FileRange {
            start: layout.from,
            end: layout.until,
        };
        self.clear(range);
        if !self.dense.overlap(range).is_empty() {
            self.dense = FileRange::default();
        }
        for place in layout.blocks {
            if self.places.get(&place.block).map(Arc::as_ref) != Some(&place) {
                self.places.insert(place.block, Arc::new(place));
            }
        }
        self.mark_known(range);
        for extent in layout.extents.iter().filter_map(|e| e.clip(range)) {
            let tag = version.map(|attr| Tag::of(attr, &extent));
            match self.places.get(&extent.block) {
                Some(place) => self.insert(extent, place.clone(), tag),
                None => self.mark_unknown(extent.range()),
            }
        }
    }

    /// Like [`Extents::learn`], but replaces no cached part.
    pub(crate) fn fill(&mut self, layout: &Layout, version: Option<&Attr>) {
        let (start, end) = (layout.from, layout.until);
        for part in self.parts(FileRange { start, end }) {
            if let Part::Unknown(gap) = part {
                let mut part = layout.clone();
                (part.from, part.until) = (gap.start, gap.end);
                self.learn(part, version);
            }
        }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.known.is_empty()
    }

    /// Returns the number of cached extents.
    pub(crate) fn count(&self) -> usize {
        self.by_offset.len()
    }

    /// Returns the cached parts of `range` in the form that [`Extents::learn`] takes.
    pub(crate) fn layouts(&self, range: FileRange) -> Vec<Layout> {
        let parts = self.parts(range);
        let runs = parts.split(|part| matches!(part, Part::Unknown(_)));
        let layout = |run: &[Part]| {
            let (from, until) = (run.first()?.range().start, run.last()?.range().end);
            let stored = run.iter().filter_map(|part| self.at(part.range().start));
            let (extents, places): (_, BTreeMap<_, _>) = stored
                .map(|(extent, place)| (extent, (place.block, place)))
                .unzip();
            let blocks = places
                .into_values()
                .map(|place| BlockPlace::clone(place))
                .collect();
            Some(Layout {
                extents,
                blocks,
                from,
                until,
            })
        };
        runs.filter_map(layout).collect()
    }

    fn insert(&mut self, extent: Extent, place: Arc<BlockPlace>, tag: Option<Tag>) {
        self.by_offset
            .insert(extent.file_offset, Located { extent, place, tag });
    }

    /// Points a range at bytes that this client has written.
    pub(crate) fn put(&mut self, extent: Extent, place: &Arc<BlockPlace>) {
        self.clear(extent.range());
        self.mark_known(extent.range());
        let before = self.by_offset.range_mut(..extent.file_offset).next_back();
        match before {
            Some((_, last)) if last.extent.continues_with(&extent) => {
                last.extent.len += extent.len;
                // The writer's capability covers the whole block.
                last.place = place.clone();
                last.tag = None;
            }
            _ => self.insert(extent, place.clone(), None),
        }
        if self.by_offset.len() > EXTENTS_MAX {
            self.evict();
        }
    }

    /// Evicts about a quarter of the extents, round robin, and the places of unreferenced blocks.
    /// Returns the evicted range.
    fn evict(&mut self) -> FileRange {
        if self.by_offset.range(self.hand..).next().is_none() {
            self.hand = 0;
        }
        let start = self.hand;
        let part = (self.by_offset.len() / 4).max(1);
        let next = self.by_offset.range(start..).nth(part);
        let end = next.map_or(u64::MAX, |(start, _)| *start);
        self.hand = end;
        let range = FileRange { start, end };
        self.clear(range);
        self.mark_unknown(range);
        let used: HashSet<BlockId> = self.by_offset.values().map(|e| e.extent.block).collect();
        self.places.retain(|block, _| used.contains(block));
        range
    }

    /// Evicts a range.
    pub(crate) fn forget(&mut self, range: FileRange) {
        self.clear(range);
        self.mark_unknown(range);
        self.dense = FileRange::default();
    }

    /// Truncates to `size`; the rest reads as zeros.
    pub(crate) fn cut(&mut self, size: u64) {
        self.punch(FileRange {
            start: size,
            end: u64::MAX,
        });
    }

    /// Turns a range into a hole.
    pub(crate) fn punch(&mut self, range: FileRange) {
        self.clear(range);
        self.mark_known(range);
        self.dense = FileRange::default();
    }

    /// Returns the end of the stored bytes that follow offset `at` without a gap.
    pub(crate) fn stored_until(&mut self, at: u64) -> u64 {
        if !(self.dense.start..=self.dense.end).contains(&at) {
            self.dense = FileRange::of(at, 0);
        }
        while let Some((extent, _)) = self.at(self.dense.end) {
            self.dense.end = extent.range().end;
        }
        self.dense.end
    }

    /// Returns the cached extent that contains offset `at`, and its block's place.
    pub(crate) fn at(&self, at: u64) -> Option<(Extent, &Arc<BlockPlace>)> {
        let (_, Located { extent, place, .. }) = self.by_offset.range(..=at).next_back()?;
        (extent.range().end > at).then_some((*extent, place))
    }

    /// Returns the tag of an extent from [`Extents::at`].
    pub(crate) fn tag(&self, extent: &Extent) -> Option<Tag> {
        self.by_offset.get(&extent.file_offset)?.tag
    }

    /// Splits `range` into parts, in order and without gaps.
    pub(crate) fn parts(&self, range: FileRange) -> Vec<Part> {
        let mut parts = Vec::new();
        let mut at = range.start;
        while at < range.end {
            let part = self.part(at, range.end);
            at = part.range().end;
            parts.push(part);
        }
        parts
    }

    /// Returns the part that starts at `at`, clipped to `end`.
    pub(crate) fn part(&self, at: u64, end: u64) -> Part {
        let Some(known_until) = self.known_until(at) else {
            let next = self.known.range(at..).next().map_or(u64::MAX, |(s, _)| *s);
            let end = next.min(end);
            return Part::Unknown(FileRange { start: at, end });
        };
        let rest = FileRange { start: at, end };
        let here = self.by_offset.range(..=at).next_back();
        if let Some(extent) = here.and_then(|(_, e)| e.extent.clip(rest)) {
            return Part::Stored(extent);
        }
        let next = self.by_offset.range(at..).next();
        let next = next.map_or(u64::MAX, |(start, _)| *start);
        let end = next.min(end).min(known_until);
        Part::Hole(FileRange { start: at, end })
    }

    /// Whether the whole `range` is cached.
    pub(crate) fn covers(&self, range: FileRange) -> bool {
        self.known_until(range.start)
            .is_some_and(|end| end >= range.end)
    }

    fn known_until(&self, at: u64) -> Option<u64> {
        let (_, end) = self.known.range(..=at).next_back()?;
        (*end > at).then_some(*end)
    }

    fn clear(&mut self, range: FileRange) {
        if range.is_empty() {
            return;
        }
        let before = self.by_offset.range(..range.start).next_back();
        let first = before.map_or(range.start, |(start, _)| *start);
        let hit: Vec<Located> = self
            .by_offset
            .range(first..range.end)
            .filter(|(_, e)| !e.extent.range().overlap(range).is_empty())
            .map(|(_, e)| e.clone())
            .collect();
        for Located { extent, place, tag } in hit {
            self.by_offset.remove(&extent.file_offset);
            for left in extent.without(range).into_iter().flatten() {
                self.insert(left, place.clone(), tag);
            }
        }
    }

    fn mark_unknown(&mut self, range: FileRange) {
        let before = self.known.range(..range.start).next_back();
        let first = before.map_or(range.start, |(start, _)| *start);
        let hit = self.known.range(first..range.end).map(|(s, e)| (*s, *e));
        let hit: Vec<(u64, u64)> = hit.filter(|(_, end)| *end > range.start).collect();
        for (start, end) in hit {
            self.known.remove(&start);
            if start < range.start {
                self.known.insert(start, range.start);
            }
            if end > range.end {
                self.known.insert(range.end, end);
            }
        }
    }

    fn mark_known(&mut self, range: FileRange) {
        if range.is_empty() {
            return;
        }
        let (mut start, mut end) = (range.start, range.end);
        while let Some((&s, &e)) = self.known.range(..=end).next_back() {
            if e < start {
                break;
            }
            self.known.remove(&s);
            (start, end) = (start.min(s), end.max(e));
        }
        self.known.insert(start, end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::block::Capability;
    use proptest::prelude::*;

    fn place(block: u64) -> BlockPlace {
        BlockPlace {
            block: BlockId(block),
            replicas: Vec::new(),
            sealed: None,
            placement: 0,
            capability: Capability::default(),
        }
    }

    #[test]
    fn an_own_write_has_no_tag_and_leaves_those_of_other_extents() {
        let extent = |file_offset, len, block_offset| Extent {
            file_offset,
            len,
            block: BlockId(1),
            block_offset,
        };
        let (mut extents, attr) = (Extents::default(), crate::cache::attr(1, 30));
        let layout = Layout {
            extents: vec![extent(0, 30, 0)],
            blocks: vec![place(1)],
            from: 0,
            until: u64::MAX,
        };
        extents.learn(layout, Some(&attr));
        let tags =
            |extents: &Extents| [0, 10, 20].map(|at| extents.tag(&extents.at(at).unwrap().0));
        let tag = Some(Tag::of(&attr, &extent(0, 30, 0)));
        extents.put(extent(10, 10, 90), &Arc::new(place(1)));
        assert_eq!(tags(&extents), [tag, None, tag]);
        extents.put(extent(30, 10, 30), &Arc::new(place(1)));
        assert_eq!(tags(&extents), [tag, None, None]);
    }

    #[test]
    fn each_extent_retains_the_capability_of_its_reply() {
        let mut extents = Extents::default();
        let replies = [(0, "first"), (10, "second")];
        for (from, capability) in replies {
            let extent = Extent {
                file_offset: from,
                len: 10,
                block: BlockId(1),
                block_offset: 0,
            };
            let capability = Capability(capability.into());
            extents.learn(
                Layout {
                    extents: vec![extent],
                    blocks: vec![BlockPlace {
                        capability,
                        ..place(1)
                    }],
                    from,
                    until: from + 10,
                },
                None,
            );
        }
        for (at, capability) in replies {
            assert_eq!(extents.at(at).unwrap().1.capability.0, capability);
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        Put(u64, u32, u64, u32),
        Cut(u64),
        Punch(u64, u64),
        Learn(u64, u64, Vec<(u64, u32)>),
        Evict,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0u64..200, 1u32..60, 1u64..4, 0u32..50).prop_map(|(a, b, c, d)| Step::Put(a, b, c, d)),
            (0u64..260).prop_map(Step::Cut),
            (0u64..260, 0u64..140).prop_map(|(at, len)| Step::Punch(at, len)),
            (
                0u64..200,
                1u64..100,
                prop::collection::vec((0u64..40, 1u32..30), 0..4)
            )
                .prop_map(|(a, b, c)| Step::Learn(a, b, c)),
            Just(Step::Evict),
        ]
    }

    /// The oracle: the mapping of each byte of the file.
    type Bytes = Vec<Option<Option<(BlockId, u32)>>>;

    fn stored(e: &Extent, oracle: &mut Bytes, end: u64) {
        for i in 0..e.len {
            let at = e.file_offset + u64::from(i);
            if at < end {
                oracle[usize::try_from(at).unwrap()] = Some(Some((e.block, e.block_offset + i)));
            }
        }
    }

    proptest! {
        #[test]
        fn agrees_with_a_map_of_bytes(steps in prop::collection::vec(step(), 1..40)) {
            let mut extents = Extents::default();
            let mut oracle: Bytes = vec![None; 400];
            for step in steps {
                match step {
                    Step::Put(file_offset, len, block, block_offset) => {
                        let e = Extent { file_offset, len, block: BlockId(block), block_offset };
                        extents.put(e, &Arc::new(place(block)));
                        stored(&e, &mut oracle, 400);
                    }
                    Step::Cut(size) => {
                        extents.cut(size);
                        oracle[usize::try_from(size).unwrap()..].fill(Some(None));
                    }
                    Step::Punch(at, len) => {
                        extents.punch(FileRange::of(at, len));
                        let (at, len) = (usize::try_from(at).unwrap(), usize::try_from(len).unwrap());
                        oracle[at..at + len].fill(Some(None));
                    }
                    Step::Evict => {
                        let before = extents.by_offset.len();
                        let range = extents.evict();
                        let fewer = before == 0 || extents.by_offset.len() < before;
                        // An extent that reaches beyond the evicted range is clipped.
                        prop_assert!(fewer || range.end < 400, "{range:?}");
                        let index = |at: u64| usize::try_from(at.min(400)).unwrap();
                        oracle[index(range.start)..index(range.end)].fill(None);
                    }
                    Step::Learn(from, n, list) => {
                        let until = from + n;
                        oracle[usize::try_from(from).unwrap()..usize::try_from(until).unwrap()].fill(Some(None));
                        let mut at = from;
                        let mut found = Vec::new();
                        for (gap, len) in list {
                            let e = Extent { file_offset: at + gap, len, block: BlockId(9), block_offset: 7 };
                            at += gap + u64::from(len);
                            if e.file_offset >= until { break; }
                            stored(&e, &mut oracle, until);
                            found.push(e);
                        }
                        extents.learn(Layout { extents: found, blocks: vec![place(9)], from, until }, None);
                    }
                }
                let mut seen: Bytes = Vec::new();
                for part in extents.parts(FileRange { start: 0, end: 400 }) {
                    match part {
                        Part::Stored(e) => (0..e.len).for_each(|i| seen.push(Some(Some((e.block, e.block_offset + i))))),
                        Part::Hole(r) => (r.start..r.end).for_each(|_| seen.push(Some(None))),
                        Part::Unknown(r) => (r.start..r.end).for_each(|_| seen.push(None)),
                    }
                }
                prop_assert_eq!(&seen, &oracle);
            }
        }
    }

    #[test]
    fn a_search_for_a_hole_resumes_until_a_punch() {
        let place = Arc::new(BlockPlace {
            block: BlockId(1),
            replicas: Vec::new(),
            sealed: None,
            placement: 0,
            capability: Default::default(),
        });
        let extent = |file_offset| Extent {
            file_offset,
            len: 10,
            block: place.block,
            block_offset: 0,
        };
        let mut extents = Extents::none();
        [0, 10, 30]
            .into_iter()
            .for_each(|at| extents.put(extent(at), &place));
        assert_eq!(extents.stored_until(0), 20);
        extents.put(extent(20), &place);
        assert_eq!(
            (extents.stored_until(5), extents.dense),
            (40, FileRange::of(0, 40))
        );
        extents.punch(FileRange::of(12, 1));
        assert_eq!([0, 13].map(|at| extents.stored_until(at)), [12, 40]);
    }
}
