//! Chooses the oldest instants of a volume that give way for some bytes (V8). Pure.

use dfs_proto::id::InodeId;
use std::collections::BTreeMap;

/// The files of one volume that a survey lists. A later survey finds the others.
const FILES_MAX: usize = 1 << 16;

/// The old contents of a volume, by the first snapshot that no longer has them.
#[derive(Debug, Default)]
pub struct Instants {
    bytes: BTreeMap<u32, u64>,
    /// Each file, with the end of its oldest extent.
    files: Vec<(InodeId, u32)>,
}

impl Instants {
    /// Counts a file. Its old extents may overlap, so their `lengths` by end only apportion its bytes.
    pub(super) fn add(&mut self, file: InodeId, bytes: u64, lengths: &BTreeMap<u32, u64>) {
        let total = u128::from(lengths.values().sum::<u64>().max(1));
        for (until, length) in lengths {
            let part = u128::from(bytes) * u128::from(*length) / total;
            *self.bytes.entry(*until).or_default() += u64::try_from(part).expect("is a part");
        }
        let oldest = lengths
            .keys()
            .next()
            .filter(|_| self.files.len() < FILES_MAX);
        self.files.extend(oldest.map(|until| (file, *until)));
    }

    /// The first snapshot that can stay if `wanted` bytes leave, and the bytes that leave with the earlier ones.
    pub fn cut(&self, wanted: u64) -> (u32, u64) {
        let mut cut = (0, 0);
        for (until, bytes) in &self.bytes {
            if cut.1 >= wanted {
                break;
            }
            cut = (*until, cut.1 + bytes);
        }
        cut
    }

    /// The files with old contents that no snapshot from `first` on has.
    pub fn files_before(&self, first: u32) -> impl Iterator<Item = InodeId> {
        let older = self.files.iter().filter(move |(_, until)| *until <= first);
        older.map(|(file, _)| *file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fewest_oldest_instants_give_way() {
        let (mut instants, [table, log]) = (Instants::default(), [1, 2].map(InodeId));
        instants.add(table, 30, &[(3, 20), (5, 20), (9, 20)].into());
        instants.add(log, 8, &[(5, 4), (7, 4)].into());
        let cuts = [1, 10, 11, 25, 1000].map(|wanted| instants.cut(wanted));
        assert_eq!(cuts, [(3, 10), (3, 10), (5, 24), (7, 28), (9, 38)]);
        assert_eq!(Vec::from_iter(instants.files_before(3)), [table]);
        assert_eq!(Vec::from_iter(instants.files_before(5)), [table, log]);
    }
}
