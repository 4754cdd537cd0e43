//! The cached copy of a file's committed attributes and content. Ignores outdated replies. Pure.

use super::content::Content;
use crate::cache::Extents;
use dfs_proto::{
    attr::Attr,
    extent::FileRange,
    time::Timestamp,
    view::{self, View},
};
use std::time::Duration;

/// Writes that were buffered at one time may arrive in several commits, which then leave equal times.
/// An older time is no longer expected again.
const SAME_TIME_MAX: Duration = Duration::from_secs(5);

/// The file as the master last reported it.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) attr: Attr,
    /// The log index of `attr` and `content`.
    pub(crate) index: u64,
    /// The content at `attr.data_version`.
    pub(crate) content: Content,
    /// Another client changed the content: refresh before the next read.
    pub(crate) stale: bool,
    /// The unapplied change that `attr` and `content` predict, or 0. Replies are ignored meanwhile.
    pub(crate) deferred: u64,
}

impl Committed {
    pub(crate) fn new(view: View, index: u64) -> Committed {
        Committed {
            content: Content::of(view.content, &view.attr),
            attr: view.attr,
            index,
            stale: false,
            deferred: 0,
        }
    }

    /// Whether `attr` predates the cached attributes. Batched changes share a log index and reply
    /// in any order, so the data version breaks ties.
    fn is_older(&self, attr: &Attr, index: u64) -> bool {
        self.deferred > 0 || (index, attr.data_version) < (self.index, self.attr.data_version)
    }

    /// Whether exactly one change of data separates the cached content from `attr`.
    pub(crate) fn is_next(&self, attr: &Attr) -> bool {
        attr.data_version == self.attr.data_version + 1 && !self.content.is_unknown()
    }

    /// Whether `attr` may follow a write that the cached content lacks. A compaction changes no time.
    pub(crate) fn is_overtaken(&self, attr: &Attr, index: u64, now: Timestamp) -> bool {
        let is_compacted = (attr.mtime, attr.ctime) == (self.attr.mtime, self.attr.ctime)
            && attr.mtime.after(SAME_TIME_MAX) < now
            && !self.content.is_in_log();
        !self.is_older(attr, index) && attr.data_version != self.attr.data_version && !is_compacted
    }

    /// Replaces the attributes, unless `attr` is older.
    pub(crate) fn update(&mut self, attr: &Attr, index: u64) {
        if !self.is_older(attr, index) {
            self.attr.clone_from(attr);
            self.index = index;
        }
    }

    /// Applies attributes that arrived without content. `committing` means that a batch is in flight.
    pub(crate) fn observe(&mut self, attr: &Attr, index: u64, committing: bool) {
        if self.deferred > 0 || (index, attr.data_version) <= (self.index, self.attr.data_version) {
            return;
        }
        if attr.data_version == self.attr.data_version {
            self.update(attr, index);
        } else {
            // With a batch in flight, the reply to its commit reveals any remote change.
            self.stale |= !committing;
        }
    }

    /// Applies the predicted attributes of deferred change `number`, which leaves the content alone.
    pub(crate) fn predict(&mut self, attr: &Attr, number: u64) {
        self.deferred = number;
        match attr.data_version == self.attr.data_version {
            true => self.attr.clone_from(attr),
            false => self.stale = true,
        }
    }

    /// Applies the master's view. Returns whether the content was stale. If it proves unchanged and the caller
    /// `retains` it, the extents outside the view stay, because mapped pages may come from them.
    pub(crate) fn learn(&mut self, view: View, index: u64, renews: bool, retains: bool) -> bool {
        if self.is_older(&view.attr, index) {
            return false;
        }
        let is_partial = matches!(&view.content, view::Content::Extents(layout)
            if (layout.from, layout.until) != (0, u64::MAX));
        // A restored master may have reused the data version.
        let stays = retains
            && is_partial
            && !self.content.is_in_log()
            && view.attr.mtime == self.attr.mtime;
        if view.attr.data_version != self.attr.data_version || self.stale && !stays {
            *self = Committed::new(view, index);
            return true;
        }
        self.content
            .learn(view.content, &view.attr, renews || self.stale);
        self.attr = view.attr;
        self.index = index;
        std::mem::take(&mut self.stale)
    }

    /// Invalidates the content, so that the next read refreshes it.
    pub(crate) fn doubt(&mut self) {
        self.content = Content::unknown();
        self.stale = true;
    }

    /// Like [`Committed::doubt`], but retains the extents outside `range`, which mapped pages may come from.
    pub(crate) fn doubt_range(&mut self, range: FileRange) {
        match &mut self.content {
            Content::Extents(extents) => extents.forget(range),
            Content::Inline(bytes) if bytes.is_empty() => {
                self.content = Content::Extents(Extents::none());
                return self.doubt_range(range);
            }
            Content::Inline(_) => self.content = Content::unknown(),
        }
        self.stale = true;
    }

    /// Makes the next read refresh the layout. Until then it remains as the origin of mapped pages.
    pub(crate) fn invalidate_layout(&mut self) {
        self.stale |= !self.content.is_in_log();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::attr;
    use dfs_proto::view::Layout;

    #[test]
    fn the_layout_under_mapped_pages_outlasts_a_failed_read_and_a_partial_view() {
        let view = |version, from| View {
            attr: attr(version, 300),
            content: view::Content::Extents(Layout {
                from,
                until: from + 100,
                ..Layout::default()
            }),
        };
        let (mut committed, page) = (Committed::new(view(1, 0), 1), FileRange::of(0, 100));
        committed.invalidate_layout();
        assert!(committed.stale && committed.content.covers(page));
        assert!(committed.learn(view(1, 200), 2, false, true));
        assert!(!committed.stale && committed.content.covers(page));
        committed.learn(view(2, 200), 3, false, true);
        assert!(!committed.content.covers(page));
    }
}
