//! The checkpoint store: dispatches to LMDB or to an in-memory map.
//!
//! This base layer always holds a complete, consistent map as of one checkpoint.

use crate::tables::{
    damage::Damage,
    key::KeyRange,
    rows::PositionRow,
    txn::{
        files::{Files, NewFile},
        lmdb::LmdbView,
        memory::{MemoryTables, MemoryView},
        overlay::Overlay,
        pairs::{Pair, Pairs},
        read::Direction,
    },
};
use std::sync::Arc;

/// The store that receives checkpoints.
pub(super) enum Base {
    /// An LMDB file.
    Lmdb(Box<Files>),
    /// A map in memory.
    Memory(Arc<MemoryTables>),
}

/// The base as of one checkpoint.
pub(super) enum BaseView {
    /// A read transaction.
    Lmdb(LmdbView),
    /// A shared map.
    Memory(MemoryView),
}

impl Base {
    /// Returns an immutable view of the current state.
    pub(super) fn view(&self) -> Result<BaseView, Damage> {
        match self {
            Base::Lmdb(base) => base.current().view().map(BaseView::Lmdb),
            Base::Memory(base) => Ok(BaseView::Memory(base.view())),
        }
    }

    /// Atomically writes changes and their log position. Both are durable on return.
    pub(super) fn write(&self, changes: &Overlay, position: &PositionRow) -> Result<(), Damage> {
        match self {
            Base::Lmdb(base) => base.write(changes, position),
            Base::Memory(base) => {
                base.write(changes, position);
                Ok(())
            }
        }
    }

    /// Begins an empty base beside this one.
    pub(super) fn successor(&self) -> Result<NewBase, Damage> {
        match self {
            Base::Lmdb(base) => base.successor().map(NewBase::Lmdb),
            Base::Memory(_) => Ok(NewBase::Memory(MemoryTables::default())),
        }
    }

    /// Atomically switches to a successor. `lock` is called after the disk work, and its result is
    /// held during the switch, and returned.
    pub(super) fn replace<G>(&self, new: NewBase, lock: impl FnOnce() -> G) -> Result<G, Damage> {
        match (self, new) {
            (Base::Lmdb(base), NewBase::Lmdb(new)) => base.replace(new, lock),
            (Base::Memory(base), NewBase::Memory(new)) => {
                let guard = lock();
                base.restore(&new);
                Ok(guard)
            }
            _ => unreachable!("a successor has the engine of its base"),
        }
    }
}

/// A base that is being filled.
pub(super) enum NewBase {
    /// An LMDB file.
    Lmdb(NewFile),
    /// A map in memory.
    Memory(MemoryTables),
}

impl NewBase {
    /// Adds sorted rows after all others.
    pub(super) fn append(&mut self, rows: &[Pair<'_>]) -> Result<(), Damage> {
        match self {
            NewBase::Lmdb(new) => new.append(rows),
            NewBase::Memory(new) => {
                new.append(rows);
                Ok(())
            }
        }
    }
}

impl BaseView {
    /// The value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage> {
        match self {
            BaseView::Lmdb(view) => view.get(key),
            BaseView::Memory(view) => Ok(view.get(key)),
        }
    }

    /// Iterates over a range, whose bounds must not be empty.
    pub(super) fn range(
        &self,
        range: &KeyRange,
        direction: Direction,
    ) -> Result<Pairs<'_>, Damage> {
        match self {
            BaseView::Lmdb(view) => view.range(range, direction),
            BaseView::Memory(view) => Ok(view.range(range, direction)),
        }
    }
}
