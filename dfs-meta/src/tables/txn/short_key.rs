//! The keys of an overlay. Most are short, so they need no allocation and compare as integers.

use std::{cmp::Ordering, ops::Deref};

const HEAD_BYTES: usize = 32;

/// Bytes in their usual order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ShortKey {
    /// The first bytes, padded with zeros.
    head: [u8; HEAD_BYTES],
    rest: Rest,
}

/// Keys with equal heads sort by this.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Rest {
    /// The length of a key that fits into the head.
    Length(usize),
    /// All bytes of a longer key.
    Whole(Box<[u8]>),
}

impl ShortKey {
    pub(super) fn of(bytes: &[u8]) -> ShortKey {
        let (mut head, length) = ([0; HEAD_BYTES], bytes.len().min(HEAD_BYTES));
        head[..length].copy_from_slice(&bytes[..length]);
        let rest = match length == bytes.len() {
            true => Rest::Length(length),
            false => Rest::Whole(bytes.into()),
        };
        ShortKey { head, rest }
    }
}

impl Deref for ShortKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.rest {
            Rest::Length(length) => &self.head[..*length],
            Rest::Whole(bytes) => bytes,
        }
    }
}

impl Ord for ShortKey {
    #[inline]
    fn cmp(&self, other: &ShortKey) -> Ordering {
        let half = |key: &ShortKey, at: usize| u128::from_be_bytes(key.head.as_chunks().0[at]);
        (half(self, 0).cmp(&half(other, 0)))
            .then_with(|| half(self, 1).cmp(&half(other, 1)))
            .then_with(|| self.rest.cmp(&other.rest))
    }
}

impl PartialOrd for ShortKey {
    fn partial_cmp(&self, other: &ShortKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_as_their_bytes() {
        let key = |length, at| Vec::from_iter((0..length).map(|place| u8::from(place == at)));
        let all =
            Vec::from_iter((0..36).flat_map(|length| (0..=length).map(move |at| key(length, at))));
        for one in &all {
            assert_eq!(*ShortKey::of(one), **one);
            for other in &all {
                assert_eq!(ShortKey::of(one).cmp(&ShortKey::of(other)), one.cmp(other));
            }
        }
    }
}
