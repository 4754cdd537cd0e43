//! The cached copy of a file's committed attributes and content. Ignores outdated replies. Pure.

use super::content::Content;
use dfs_proto::{attr::Attr, view::View};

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
        attr.data_version == self.attr.data_version + 1 && !self.stale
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

    /// Applies the master's view. Returns whether it replaced the content.
    pub(crate) fn learn(&mut self, view: View, index: u64) -> bool {
        if self.is_older(&view.attr, index) {
            return false;
        }
        if view.attr.data_version != self.attr.data_version || self.stale {
            *self = Committed::new(view, index);
            return true;
        }
        self.content.learn(view.content, &view.attr);
        self.attr = view.attr;
        self.index = index;
        false
    }

    /// Invalidates the content, so that the next read refreshes it.
    pub(crate) fn doubt(&mut self) {
        self.content = Content::unknown();
        self.stale = true;
    }

    /// Invalidates the cached layout.
    pub(crate) fn invalidate_layout(&mut self) {
        if let Content::Extents(_) = self.content {
            self.doubt();
        }
    }
}
