//! The cached committed content of a file: inline data or extents. Pure.

use crate::{
    cache::{Extents, Part},
    read::{Plan, Source, UNIT_BYTES},
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    extent::{Extent, FileRange, INLINE_BYTES_MAX},
    view,
};

/// A file's data or its location.
#[derive(Debug, Clone)]
pub(crate) enum Content {
    /// Data stored in the inode; zeros follow up to the size.
    Inline(Bytes),
    /// Data stored in blocks.
    Extents(Extents),
}

impl Content {
    /// Returns content with nothing cached.
    pub(crate) fn unknown() -> Content {
        Content::Extents(Extents::default())
    }

    /// Converts the master's representation of the version `attr`.
    pub(crate) fn of(content: view::Content, attr: &Attr) -> Content {
        match content {
            view::Content::Inline(bytes) => Content::Inline(bytes),
            view::Content::Extents(layout) => {
                if layout.extents.is_empty() && (layout.from, layout.until) == (0, u64::MAX) {
                    return Content::Inline(Bytes::new());
                }
                let mut extents = Extents::default();
                extents.learn(layout, Some(attr));
                Content::Extents(extents)
            }
        }
    }

    /// Adds more extents of the same data version. If it `renews`, cached ones get their latest places.
    pub(crate) fn learn(&mut self, more: view::Content, attr: &Attr, renews: bool) {
        if let (Content::Extents(known), view::Content::Extents(layout)) = (self, more)
            && (renews
                || !known.covers(FileRange {
                    start: layout.from,
                    end: layout.until,
                }))
        {
            known.learn(layout, Some(attr));
        }
    }

    /// Whether the bytes of `range` or their locations are cached.
    pub(crate) fn covers(&self, range: FileRange) -> bool {
        match self {
            Content::Inline(_) => true,
            Content::Extents(extents) => extents.covers(range),
        }
    }

    /// Whether nothing is cached, not even whether the data is inline.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, Content::Extents(extents) if extents.is_unknown())
    }

    /// Whether all data is at the master, and none on minions.
    pub(crate) fn is_in_log(&self) -> bool {
        matches!(self, Content::Inline(_))
    }

    /// Returns the bytes, unless they are in blocks.
    pub(crate) fn inline(&self) -> Option<&[u8]> {
        match self {
            Content::Inline(bytes) => Some(bytes),
            Content::Extents(_) => None,
        }
    }

    /// Applies a truncation or extension to `size`.
    pub(crate) fn resize(&mut self, size: u64) {
        if size == 0 {
            *self = Content::Inline(Bytes::new());
            return;
        }
        match self {
            Content::Inline(bytes) => {
                bytes.truncate(usize::try_from(size).unwrap_or(usize::MAX));
            }
            Content::Extents(extents) => extents.cut(size),
        }
    }

    /// Applies a hole punch.
    pub(crate) fn punch(&mut self, range: FileRange) {
        match self {
            Content::Inline(bytes) => {
                let known = FileRange::of(0, bytes.len() as u64).overlap(range);
                let start = usize::try_from(known.start).unwrap_or(usize::MAX);
                let end = usize::try_from(known.end).unwrap_or(usize::MAX);
                if known.is_empty() {
                    return;
                }
                if end == bytes.len() {
                    bytes.truncate(start);
                    return;
                }
                let mut zeroed = bytes.to_vec();
                zeroed[start..end].fill(0);
                *bytes = zeroed.into();
            }
            Content::Extents(extents) => extents.punch(range),
        }
    }

    /// Merges `segments` over the inline data into one write, and returns its offset and bytes.
    /// Returns `None` if the data is in blocks or would not fit inline.
    pub(crate) fn inlined(&self, size: u64, segments: &[(u64, Bytes)]) -> Option<(u32, Bytes)> {
        let Content::Inline(base) = self else {
            return None;
        };
        let start = segments.iter().map(|(at, _)| *at).min()?;
        let ends = segments.iter().map(|(at, bytes)| at + bytes.len() as u64);
        let end = ends.max()?;
        if size.max(end) > u64::from(INLINE_BYTES_MAX) {
            return None;
        }
        let from = u32::try_from(start).ok()?;
        if let [(_, bytes)] = segments {
            return Some((from, bytes.clone()));
        }
        let range = FileRange { start, end };
        let mut merged = vec![0u8; usize::try_from(range.len()).ok()?];
        let known = FileRange::of(0, base.len() as u64).overlap(range);
        for (at, bytes) in std::iter::once((known.start, inside(base, known)))
            .chain(segments.iter().map(|(at, bytes)| (*at, &bytes[..])))
        {
            if !bytes.is_empty() {
                let at = usize::try_from(at - start).ok()?;
                merged[at..at + bytes.len()].copy_from_slice(bytes);
            }
        }
        Some((from, merged.into()))
    }

    /// Applies an inline write at `offset`.
    pub(crate) fn write_inline(&mut self, offset: u32, bytes: &Bytes) {
        let Content::Inline(base) = self else {
            return;
        };
        if offset == 0 && bytes.len() >= base.len() {
            *base = bytes.clone();
            return;
        }
        let at = offset as usize;
        let mut merged = base.to_vec();
        merged.resize(merged.len().max(at + bytes.len()), 0);
        merged[at..at + bytes.len()].copy_from_slice(bytes);
        *base = merged.into();
    }
}

fn inside(bytes: &Bytes, range: FileRange) -> &[u8] {
    let start = usize::try_from(range.start).unwrap_or(usize::MAX);
    let end = usize::try_from(range.end).unwrap_or(usize::MAX);
    bytes.get(start..end).unwrap_or_default()
}

/// The most overwritten bytes that a fetch includes to join two extents. The master punches only
/// ranges of 32 KiB or more, so such a gap is always readable.
const GAP_BYTES_MAX: u32 = 4096;

/// Why a plan cannot be made now.
pub(in crate::file) enum Unplanned {
    /// Another client changed the file: merge the buffered pages, and refresh it.
    Moved,
    /// The layout from this offset on is not cached.
    Unknown(u64),
}

/// Plans a read of committed content, within the file's size. Only a disk cache needs the tags,
/// which prevent shared fetches.
pub(in crate::file) fn plan_of(
    content: &Content,
    range: FileRange,
    is_tagged: bool,
) -> Result<Plan, Unplanned> {
    let mut plan = Plan::default();
    match content {
        Content::Inline(bytes) => {
            let there = FileRange::of(0, bytes.len() as u64).overlap(range);
            if !there.is_empty() {
                let from = usize::try_from(there.start).expect("inside inline bytes");
                let to = usize::try_from(there.end).expect("inside inline bytes");
                plan.push(there, Source::Bytes(bytes.slice(from..to)));
            }
            let start = range.start.max(bytes.len() as u64);
            let end = range.end;
            plan.push(FileRange { start, end }, Source::Zeros);
        }
        Content::Extents(extents) => {
            for part in extents.parts(range) {
                match part {
                    Part::Hole(range) => plan.push(range, Source::Zeros),
                    Part::Stored(extent) => push_stored(&mut plan, extents, extent, is_tagged)?,
                    // Located even where dirty bytes cover it: they are painted over the plan afterwards.
                    Part::Unknown(range) => return Err(Unplanned::Unknown(range.start)),
                }
            }
        }
    }
    plan.join(UNIT_BYTES, GAP_BYTES_MAX);
    Ok(plan)
}

/// Adds a stored part, cut at the units in which blocks are fetched.
fn push_stored(
    plan: &mut Plan,
    extents: &Extents,
    part: Extent,
    is_tagged: bool,
) -> Result<(), Unplanned> {
    let unknown = || Unplanned::Unknown(part.file_offset);
    let (whole, place) = extents.at(part.file_offset).ok_or_else(unknown)?;
    let around = (whole.block_offset, whole.block_end());
    let tag = is_tagged.then(|| extents.tag(&whole)).flatten();
    let (mut at, mut offset) = (part.file_offset, part.block_offset);
    while offset < part.block_end() {
        let next = (offset / UNIT_BYTES + 1) * UNIT_BYTES;
        let len = next.min(part.block_end()) - offset;
        let source = Source::Stored {
            place: place.clone(),
            offset,
            around,
            along: (offset, offset + len),
            tag,
        };
        plan.push(FileRange::of(at, u64::from(len)), source);
        at += u64::from(len);
        offset += len;
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::cast_possible_truncation, reason = "small numbers of a test")]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_punch_leaves_zeros_and_keeps_none_at_the_end(len in 0usize..60, at in 0u64..80, n in 1u64..80) {
            let mut content = Content::Inline(vec![9; len].into());
            content.punch(FileRange::of(at, n));
            let Content::Inline(now) = content else { unreachable!() };
            for i in 0..len as u64 {
                let expected = if i >= at && i < at + n { 0 } else { 9 };
                prop_assert_eq!(now.get(i as usize).copied().unwrap_or(0), expected);
            }
            prop_assert_ne!(now.last(), Some(&0));
        }

        #[test]
        fn inline_writes_agree_with_a_vector(base in 0usize..500, segments in prop::collection::btree_map(0u64..100, 1usize..9, 1..6)) {
            let mut oracle: Vec<u8> = vec![9; base];
            let mut content = Content::Inline(oracle.clone().into());
            let list: Vec<(u64, Bytes)> = segments.into_iter()
                .map(|(slot, n)| (slot * 10, Bytes::from(vec![slot as u8 + 10; n])))
                .collect();
            for (at, bytes) in &list {
                let at = *at as usize;
                oracle.resize(oracle.len().max(at + bytes.len()), 0);
                oracle[at..at + bytes.len()].copy_from_slice(bytes);
            }
            let (at, bytes) = content.inlined(base as u64, &list).unwrap();
            content.write_inline(at, &bytes);
            let Content::Inline(now) = content else { unreachable!() };
            prop_assert_eq!(&now[..], &oracle[..]);
        }
    }
}
