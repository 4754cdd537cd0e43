//! Pure heuristics that decide whether to punch or compact a partly dead block.

/// Minimum contiguous dead bytes worth a hole: a few pieces of small writes. This bounds a block to
/// 2,048 holes.
pub const HOLE_BYTES_MIN: u32 = 32 << 10;

/// Freeing this many additional bytes justifies an order to the minions, whatever the block's size.
const GAIN_BYTES: u32 = 1 << 20;

/// Minimum unpunched dead bytes that justify compaction. They must also exceed a third of the
/// block's stored bytes.
///
/// Blocks thus take at most 1.5 times their live bytes, and 1.2 times on average if bytes die at
/// random. A compaction frees at least half as much as it writes.
const WASTE_BYTES: u32 = 1 << 20;

/// A range of a block's payload, `[start, end)`.
pub type Range = (u32, u32);

/// The total length of `ranges`.
pub fn bytes(ranges: &[Range]) -> u32 {
    let len = |(start, end): &Range| end.saturating_sub(*start);
    ranges.iter().map(len).fold(0, u32::saturating_add)
}

/// Returns the holes that a block of `length` bytes should have, if they free enough beyond its
/// existing holes `has`. The `live` ranges must be sorted and disjoint.
pub fn holes(length: u32, live: &[Range], has: &[Range]) -> Option<Vec<Range>> {
    let mut holes = Vec::new();
    let mut dead_from = 0;
    for (start, end) in live.iter().copied().chain([(length, length)]) {
        if start.saturating_sub(dead_from) >= HOLE_BYTES_MIN {
            holes.push((dead_from, start));
        }
        dead_from = end;
    }
    let (before, after) = (bytes(has), bytes(&holes));
    let kept = length.saturating_sub(before);
    let gain = after.saturating_sub(before);
    is_worth_punch(kept, gain).then_some(holes)
}

/// Whether freeing `gain` of a block's `kept` bytes justifies an order.
pub fn is_worth_punch(kept: u32, gain: u32) -> bool {
    gain >= GAIN_BYTES || gain > 0 && gain >= kept / 8
}

/// Whether a block of `length` bytes is worth compacting, given its live and punched bytes.
///
/// A compaction makes mounts locate the files' data again. Small blocks of short sessions can accumulate,
/// each with fewer dead bytes than the minimum.
pub fn is_wasteful(length: u32, live: u32, punched: u32) -> bool {
    let kept = u64::from(length.saturating_sub(punched));
    let waste = kept.saturating_sub(u64::from(live));
    waste >= u64::from(WASTE_BYTES) && waste * 3 > kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const K: u32 = 1 << 10;
    const M: u32 = 1 << 20;

    #[test]
    fn enough_contiguous_dead_bytes_make_holes() {
        type Case = (u32, &'static [Range], &'static [Range], Option<Vec<Range>>);
        let cases: [Case; 9] = [
            (64 * M, &[(0, 64 * M)], &[], None),
            (64 * M, &[(M, 64 * M)], &[], Some(vec![(0, M)])),
            (64 * M, &[(0, 63 * M)], &[], Some(vec![(63 * M, 64 * M)])),
            (64 * M, &[(0, M), (2 * M - 1, 64 * M)], &[], None),
            // Gaps below the minimum hole size are ignored.
            (M, &[(0, 500 * K), (531 * K, M)], &[], None),
            // In a small block, a small gain suffices if it is a large fraction.
            (256 * K, &[(32 * K, 256 * K)], &[], Some(vec![(0, 32 * K)])),
            (257 * K, &[(32 * K, 257 * K)], &[], None),
            // Existing holes do not count as gain.
            (64 * M, &[(2 * M, 64 * M)], &[(0, 2 * M)], None),
            (
                64 * M,
                &[(3 * M, 64 * M)],
                &[(0, 2 * M)],
                Some(vec![(0, 3 * M)]),
            ),
        ];
        for (length, live, has, expected) in cases {
            assert_eq!(holes(length, live, has), expected, "{length} {live:?}");
        }
    }

    #[test]
    fn a_block_with_many_dead_bytes_is_wasteful() {
        assert!(is_wasteful(63 * M, 42 * M - 1, 0) && !is_wasteful(63 * M, 42 * M, 0));
        // Punched bytes take no space.
        assert!(!is_wasteful(63 * M, 20 * M, 33 * M) && is_wasteful(63 * M, 19 * M, 33 * M));
        assert!(!is_wasteful(M, K, 0) && is_wasteful(M + K, K, 0));
    }

    #[test]
    fn fully_dead_and_empty_blocks_are_handled() {
        assert_eq!(holes(M, &[], &[]), Some(vec![(0, M)]));
        assert_eq!(holes(0, &[], &[]), None);
    }
}
