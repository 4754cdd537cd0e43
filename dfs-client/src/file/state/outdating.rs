//! Decides when the kernel's pages become outdated, and retains their origins then. Pure.

use super::{
    file::State,
    mapping::Mapping,
    origins::{ALL, Former},
};
use crate::record::PageOrigins;
use std::sync::Arc;

impl State {
    /// Whether a mapping may have dirty pages in the kernel now.
    pub(in crate::file) fn has_mapped_pages(&self) -> bool {
        self.origins.has_pages && self.mapping != Mapping::Impossible
    }

    /// Whether another client could replace extents that pages came from and that are not cached.
    pub(in crate::file) fn lacks_layout(&self) -> bool {
        self.origins.lacks_layout
            && self.has_mapped_pages()
            && !self.has_write_lease()
            && !self.committed.content.covers(ALL)
    }

    /// Retains the present view as the origin of all pages, before it changes without the kernel.
    pub(in crate::file) fn outdate_pages(&mut self) {
        if self.has_mapped_pages() || self.buffer.has_pages() {
            let former = self.origins.retain(&self.committed, self.buffer.copy().0);
            self.buffer.outdate(&former);
            self.origins.outdate(former);
        }
        self.origins.era += 1;
    }

    /// Takes the predecessor's origins. Without its record, they are unknown.
    pub(in crate::file) fn inherit_origins(
        &mut self,
        record: Option<&PageOrigins>,
        is_outdated: bool,
    ) {
        let former = Former::of(record);
        match is_outdated || !former.writes.is_empty() {
            true => self.origins.outdate(Arc::new(former)),
            false => {
                // The layout belongs to the recorded version. The next view shows whether a write followed.
                if record.is_some() {
                    self.committed.attr.data_version = former.version;
                }
                self.committed.content = former.content;
            }
        }
        self.origins.era += 1;
    }
}
