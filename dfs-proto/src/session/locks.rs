//! Merges and splits the POSIX byte-range locks of one owner on one inode.
//!
//! A new lock replaces overlapping parts of older ones, which covers upgrades and downgrades.
//! Unlocking part of a range splits it. Spans stay sorted and disjoint, and adjacent spans of one
//! kind are merged. The tests compare against a per-byte map.

use super::{LockKind, LockWish};
use crate::extent::FileRange;
use serde::{Deserialize, Serialize};

/// A locked byte range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    /// The range.
    pub range: FileRange,
    /// Shared or exclusive.
    pub kind: LockKind,
    /// The locking process's id on its own host.
    pub pid: u32,
}

/// Locks a range, replacing the owner's existing locks in it.
pub fn lock(spans: &mut Vec<Span>, wish: &LockWish) {
    unlock(spans, wish.range);
    let LockWish {
        range, kind, pid, ..
    } = *wish;
    let at = spans.partition_point(|span| span.range.start < range.start);
    spans.insert(at, Span { range, kind, pid });
    // Merge with the next span, then with the previous one.
    join(spans, at);
    if let Some(before) = at.checked_sub(1) {
        join(spans, before);
    }
}

/// Merges the span at `at` with the next if they are adjacent and of the same kind.
fn join(spans: &mut Vec<Span>, at: usize) {
    let [first, second, ..] = spans[at..] else {
        return;
    };
    if first.range.end == second.range.start && first.kind == second.kind {
        spans[at].range.end = second.range.end;
        spans.remove(at + 1);
    }
}

/// Unlocks a range.
pub fn unlock(spans: &mut Vec<Span>, range: FileRange) {
    let from = spans.partition_point(|span| span.range.end <= range.start);
    let to = spans.partition_point(|span| span.range.start < range.end);
    if from >= to {
        return;
    }
    let (first, last) = (spans[from], spans[to - 1]);
    let before = FileRange {
        start: first.range.start,
        end: range.start,
    };
    let after = FileRange {
        start: range.end,
        end: last.range.end,
    };
    let left = [(before, first), (after, last)];
    let left = left.into_iter().filter(|(range, _)| !range.is_empty());
    spans.splice(from..to, left.map(|(range, span)| Span { range, ..span }));
}

/// Whether two locks of different owners cannot be held at once.
pub fn conflict(a: (FileRange, LockKind), b: (FileRange, LockKind)) -> bool {
    let exclusive = LockKind::Exclusive;
    (a.1 == exclusive || b.1 == exclusive) && !a.0.overlap(b.0).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::LOCK_END_MAX;
    use LockKind::{Exclusive, Shared};
    use proptest::prelude::{Strategy, prop};
    use std::collections::BTreeMap;

    fn wish(start: u64, end: u64, kind: LockKind) -> LockWish {
        LockWish {
            owner: 1,
            range: FileRange { start, end },
            kind,
            pid: 7,
        }
    }

    fn spans(of: &[(u64, u64, LockKind)]) -> Vec<Span> {
        let span = |&(start, end, kind): &(u64, u64, LockKind)| Span {
            range: FileRange { start, end },
            kind,
            pid: 7,
        };
        of.iter().map(span).collect()
    }

    #[test]
    fn locks_merge_split_upgrade_and_downgrade() {
        let mut held = Vec::new();
        lock(&mut held, &wish(0, 10, Shared));
        lock(&mut held, &wish(20, 30, Shared));
        lock(&mut held, &wish(10, 20, Shared));
        assert_eq!(held, spans(&[(0, 30, Shared)]));
        lock(&mut held, &wish(10, 20, Exclusive));
        let split = [(0, 10, Shared), (10, 20, Exclusive), (20, 30, Shared)];
        assert_eq!(held, spans(&split));
        unlock(&mut held, FileRange { start: 12, end: 15 });
        lock(&mut held, &wish(0, LOCK_END_MAX, Shared));
        assert_eq!(held, spans(&[(0, LOCK_END_MAX, Shared)]));
        unlock(&mut held, FileRange { start: 5, end: 6 });
        let split = [(0, 5, Shared), (6, LOCK_END_MAX, Shared)];
        assert_eq!(held, spans(&split));
        unlock(&mut held, FileRange::of(0, LOCK_END_MAX));
        assert_eq!(held, []);
    }

    /// Bytes of the oracle's file.
    const BYTES: u64 = 24;

    fn steps() -> impl Strategy<Value = Vec<(u64, u64, Option<LockKind>)>> {
        let kind = prop::sample::select(vec![None, Some(Shared), Some(Exclusive)]);
        let step = (0..BYTES, 1..BYTES, kind).prop_map(|(start, len, kind)| {
            let end = (start + len).min(BYTES);
            (start, end, kind)
        });
        prop::collection::vec(step, 1..40)
    }

    proptest::proptest! {
        #[test]
        fn spans_match_a_per_byte_model(steps in steps()) {
            let mut held = Vec::new();
            let mut bytes: BTreeMap<u64, LockKind> = BTreeMap::new();
            for (start, end, kind) in steps {
                match kind {
                    Some(kind) => lock(&mut held, &wish(start, end, kind)),
                    None => unlock(&mut held, FileRange { start, end }),
                }
                for byte in start..end {
                    match kind {
                        Some(kind) => bytes.insert(byte, kind),
                        None => bytes.remove(&byte),
                    };
                }
                // Expand the spans to bytes, and check their normal form.
                let mut expanded = BTreeMap::new();
                let mut last: Option<Span> = None;
                for span in &held {
                    assert!(!span.range.is_empty());
                    if let Some(last) = last {
                        let adjacent = last.range.end == span.range.start;
                        assert!(last.range.end <= span.range.start);
                        assert!(!adjacent || last.kind != span.kind, "{held:?}");
                    }
                    expanded.extend((span.range.start..span.range.end).map(|byte| (byte, span.kind)));
                    last = Some(*span);
                }
                assert_eq!(expanded, bytes);
            }
        }
    }
}
