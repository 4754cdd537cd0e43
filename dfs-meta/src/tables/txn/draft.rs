//! A draft: the transactions of one log entry, computed on any thread and published at once.

use crate::tables::{
    damage::Damage,
    txn::{overlay::Overlay, transaction::Txn, view::View},
};

/// Transactions above a view. Each one sees its predecessors.
pub struct Draft {
    pub(super) view: View,
    pub(super) digest: Option<crc_fast::Digest>,
}

/// The changes of a finished draft.
pub struct Drafted {
    pub(super) changes: Overlay,
    pub(super) digest: Option<crc_fast::Digest>,
    /// The last log entry below the changes.
    pub(super) after: u64,
}

impl Draft {
    /// Runs `change` in a transaction, and adds it to the draft on success.
    pub fn transact<T, E: From<Damage>>(
        &mut self,
        change: impl FnOnce(&mut Txn<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut txn = Txn::above(&self.view);
        let result = change(&mut txn)?;
        let changes = txn.into_changes()?;
        if let Some(digest) = &mut self.digest {
            for (key, slot) in changes.iter() {
                digest.update(key);
                digest.update(slot.value().unwrap_or(b"deleted"));
            }
        }
        self.view.drafted.absorb(changes);
        Ok(result)
    }

    /// Reads the pages that a checkpoint of the changes will need. Returns the number of changes.
    pub fn read_targets(&self) -> Result<usize, Damage> {
        for (key, _) in self.view.drafted.iter() {
            self.view.base()?.get(key)?;
        }
        Ok(self.view.drafted.iter().len())
    }

    /// Releases the view.
    pub fn finish(self) -> Drafted {
        Drafted {
            changes: self.view.drafted,
            digest: self.digest,
            after: self.view.index,
        }
    }
}
