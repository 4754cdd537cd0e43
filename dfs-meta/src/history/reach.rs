//! Decides whether the subjects of two requests overlap, so that one must wait for the other.

use super::earlier;
use crate::tables::{damage::Damage, txn::Rows};
use dfs_proto::{id::InodeId, service::Subject};
use std::collections::BTreeSet;

/// A subject's place in the tree.
#[derive(Clone, Debug)]
pub struct Reach {
    subject: Subject,
    /// Its directory, and those above.
    above: BTreeSet<InodeId>,
    /// The inodes that have or had its path.
    tops: Vec<InodeId>,
}

impl Reach {
    /// Locates a subject. A removed directory has its last place.
    pub fn of(read: &impl Rows, subject: Subject) -> Result<Reach, Damage> {
        let (mut above, mut at) = (BTreeSet::new(), subject.directory);
        while above.insert(at)
            && let Some(row) = earlier::newest(read, at)?
        {
            at = row.parent;
        }
        let tops = match &subject.name {
            Some(name) => earlier::entries(read, subject.directory, name)?
                .iter()
                .map(|(inode, _)| *inode)
                .collect(),
            None => vec![subject.directory],
        };
        Ok(Reach {
            subject,
            above,
            tops,
        })
    }

    /// Whether one subject contains the other.
    pub fn overlaps(&self, other: &Reach) -> bool {
        self.subject == other.subject || self.contains(other) || other.contains(self)
    }

    fn contains(&self, other: &Reach) -> bool {
        self.tops
            .iter()
            .any(|top| other.above.contains(top) || other.tops.contains(top))
    }
}
