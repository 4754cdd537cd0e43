//! Compares two tables in constant memory, without a lookup in either.
//!
//! One table adds the hash of each fact about an inode to the inode's bucket, and the other subtracts
//! it. Only the inodes of buckets with a remainder need an exact check, with its random reads.

use dfs_proto::{checksum::mix, id::InodeId};
use std::hash::{Hash, Hasher};

const BUCKETS: usize = 1 << 16;

/// The sum of hashes for each bucket.
pub(super) struct Balance(Vec<i64>);

/// The buckets with a remainder.
#[derive(Default)]
pub(super) struct Suspects(Vec<bool>);

/// A fast hash. Damage does not aim at collisions.
struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        self.write_u64(
            rest.iter()
                .fold(1, |word, byte| word << 8 | u64::from(*byte)),
        );
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = mix(self.0 ^ word);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Balance {
    pub(super) fn new() -> Balance {
        Balance(vec![0; BUCKETS])
    }

    /// Adds a fact about an inode several `times`, which may be negative.
    pub(super) fn state(&mut self, inode: InodeId, fact: impl Hash, times: i64) {
        let mut hash = Mixer(mix(inode.0));
        fact.hash(&mut hash);
        // No multiple of an odd weight wraps to zero.
        let (sum, weight) = (&mut self.0[bucket(inode)], hash.finish() | 1);
        *sum = sum.wrapping_add(times.wrapping_mul(weight.cast_signed()));
    }

    /// Adds `names`, which may be negative, to the inode's bucket.
    pub(super) fn add(&mut self, inode: InodeId, names: i64) {
        self.state(inode, (), names);
    }

    /// Makes an inode a suspect.
    pub(super) fn doubt(&mut self, inode: InodeId) {
        self.state(inode, "doubt", 1);
    }

    pub(super) fn suspects(&self) -> Option<Suspects> {
        let off = || Suspects(self.0.iter().map(|sum| *sum != 0).collect());
        self.0.iter().any(|sum| *sum != 0).then(off)
    }
}

impl Suspects {
    pub(super) fn contains(&self, inode: InodeId) -> bool {
        self.0.get(bucket(inode)) == Some(&true)
    }

    /// Retains only the first `most` buckets, and adds those of the `needed` inodes.
    pub(super) fn narrow(&mut self, most: usize, needed: impl Iterator<Item = InodeId>) {
        self.0
            .iter_mut()
            .filter(|off| **off)
            .skip(most)
            .for_each(|off| *off = false);
        needed.for_each(|inode| self.0[bucket(inode)] = true);
    }
}

fn bucket(inode: InodeId) -> usize {
    usize::try_from(mix(inode.0) >> 48).expect("16 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbalanced_inodes_are_suspected_with_few_false_positives() {
        let mut balance = Balance::new();
        for inode in 1..100_000 {
            balance.add(InodeId(inode), 2);
            balance.add(InodeId(inode), -2);
        }
        assert!(balance.suspects().is_none());
        balance.add(InodeId(77), 1);
        balance.add(InodeId(78), -1);
        let suspects = balance.suspects().expect("two are off");
        assert!(suspects.contains(InodeId(77)) && suspects.contains(InodeId(78)));
        let many = (1..100_000).filter(|inode| suspects.contains(InodeId(*inode)));
        assert!(many.count() < 20);
    }

    #[test]
    fn opposite_errors_in_one_bucket_do_not_cancel() {
        let mut balance = Balance::new();
        let first = InodeId(5);
        let same = (6..)
            .map(InodeId)
            .find(|other| bucket(*other) == bucket(first));
        balance.add(first, 1);
        balance.add(same.expect("there is one"), -1);
        assert!(balance.suspects().is_some());
    }
}
