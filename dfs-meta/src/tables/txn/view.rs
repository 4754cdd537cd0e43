//! Views of the tables: immutable states that block neither the applier nor a checkpoint.
//!
//! The file cannot reuse the pages of a view, so it grows while one is held.

use crate::tables::{
    damage::Damage,
    key::KeyRange,
    txn::{
        base::BaseView,
        interrupt, merge,
        overlay::Overlay,
        read::{Direction, Each, Read},
    },
};
use std::sync::Arc;

/// The applied state between two log entries.
pub struct View {
    /// The changes of a draft, which no other view has.
    pub(super) drafted: Overlay,
    /// The layers in memory, topmost first.
    pub(super) shared: Vec<Arc<Overlay>>,
    pub(super) base: Result<BaseView, Damage>,
    pub(super) index: u64,
}

impl View {
    /// The last log entry that the view includes.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The layers in memory, topmost first.
    pub(super) fn layers(&self) -> impl Iterator<Item = &Overlay> {
        let drafted = Some(&self.drafted).filter(|drafted| !drafted.is_empty());
        drafted
            .into_iter()
            .chain(self.shared.iter().map(|layer| &**layer))
    }

    /// The base, for one read.
    pub(super) fn base(&self) -> Result<&BaseView, Damage> {
        interrupt::check()?;
        self.base.as_ref().map_err(Damage::clone)
    }
}

impl Read for View {
    fn value(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage> {
        for layer in self.layers() {
            if let Some(slot) = layer.get(key) {
                return Ok(slot.value());
            }
        }
        self.base()?.get(key)
    }

    fn visit(
        &self,
        range: &KeyRange,
        direction: Direction,
        each: &mut Each<'_>,
    ) -> Result<(), Damage> {
        let layers: Vec<&Overlay> = self.layers().collect();
        merge::visit(&layers, self.base()?, range, direction, each)
    }
}
