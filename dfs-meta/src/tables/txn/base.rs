//! The checkpoint store: LMDB, or a copy-on-write map in memory for simulation and tests.
//!
//! This base layer always holds a complete, consistent map as of one checkpoint.

use super::read::{Pair, Pairs};
use crate::tables::{
    damage::Damage,
    key::KeyRange,
    row::{self, Row},
    rows::PositionRow,
    txn::{
        files::{Files, NewFile},
        lmdb::LmdbView,
        overlay::Overlay,
        read::Direction,
    },
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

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

type Map = BTreeMap<Box<[u8]>, Box<[u8]>>;

/// Checkpoints in memory. They outlive the machine that wrote them, as a file would.
#[derive(Default)]
pub struct MemoryTables {
    map: Mutex<Arc<Map>>,
}

/// The map as of one checkpoint.
pub(super) struct MemoryView(Arc<Map>);

impl MemoryTables {
    /// Removes all rows, as the deletion of a file would.
    pub fn clear(&self) {
        *self.map.lock() = Arc::default();
    }

    /// Replaces all rows with those of `image`, as the copy of a file would.
    pub fn restore(&self, image: &MemoryTables) {
        *self.map.lock() = image.view().0;
    }

    pub(super) fn view(&self) -> MemoryView {
        MemoryView(self.map.lock().clone())
    }

    pub(super) fn write(&self, changes: &Overlay, position: &PositionRow) {
        let mut shared = self.map.lock();
        // Copied only if a view still shares it.
        let map = Arc::make_mut(&mut shared);
        for (key, slot) in changes.iter() {
            match slot.value() {
                Some(value) => map.insert(Box::from(&**key), value.into()),
                None => map.remove(&**key),
            };
        }
        let key = PositionRow::key(()).bytes();
        let value = row::encode(position, Vec::new());
        map.insert(Box::from(&*key), value.into_boxed_slice());
    }

    pub(super) fn append(&self, rows: &[Pair<'_>]) {
        let rows = rows.iter().map(|&(key, value)| (key.into(), value.into()));
        Arc::make_mut(&mut self.map.lock()).extend(rows);
    }
}

impl MemoryView {
    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.get(key).map(|value| &**value)
    }

    pub(super) fn range(&self, range: &KeyRange, direction: Direction) -> Pairs<'_> {
        let pairs = self
            .0
            .range::<[u8], _>(range.bounds())
            .map(|(key, value)| Ok((&**key, &**value)));
        match direction {
            Direction::Up => Box::new(pairs),
            Direction::Down => Box::new(pairs.rev()),
        }
    }
}
