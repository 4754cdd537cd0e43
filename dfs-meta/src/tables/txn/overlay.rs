//! The overlay: a sorted in-memory write buffer with tombstones, above a lower layer.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, btree_map},
    ops::{Bound, Deref},
    sync::Arc,
};

/// Approximate allocator and tree overhead per change.
const CHANGE_OVERHEAD_BYTES: usize = 80;

/// The surcharge for the change of a stored row. A checkpoint holds a page in memory for each of them,
/// if they are scattered. This limits those pages to eight times the overlay.
const PAGE_SHARE_BYTES: usize = 512;

/// The change to one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Slot {
    /// A value for a key that no lower layer has. Deleting it needs no tombstone.
    New(Box<[u8]>),
    /// A value that shadows lower layers.
    Put(Box<[u8]>),
    /// A tombstone that shadows lower layers.
    Gone,
}

impl Slot {
    /// The value, or `None` for a tombstone.
    pub(super) fn value(&self) -> Option<&[u8]> {
        match self {
            Slot::New(value) | Slot::Put(value) => Some(value),
            Slot::Gone => None,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Slot::New(value) => value.len(),
            Slot::Put(value) => value.len() + PAGE_SHARE_BYTES,
            Slot::Gone => PAGE_SHARE_BYTES,
        }
    }
}

/// Changes by key.
#[derive(Clone, Default)]
pub(super) struct Overlay {
    slots: BTreeMap<ShortKey, Slot>,
    bytes: usize,
}

impl Overlay {
    /// The change to a key, or `None` if this layer has none.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Slot> {
        self.slots.get(&ShortKey::of(key))
    }

    /// The changes in a range, in the order of their keys.
    pub(super) fn range(
        &self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> btree_map::Range<'_, ShortKey, Slot> {
        self.slots
            .range((bounds.0.map(ShortKey::of), bounds.1.map(ShortKey::of)))
    }

    /// Applies a change. `New` over a tombstone becomes `Put`, because a lower layer may have the
    /// key. Deleting a `New` value leaves nothing.
    pub(super) fn apply(&mut self, key: ShortKey, slot: Slot) {
        let size = key.len() + slot.bytes() + CHANGE_OVERHEAD_BYTES;
        match self.slots.entry(key) {
            btree_map::Entry::Vacant(entry) => {
                entry.insert(slot);
                self.bytes += size;
            }
            btree_map::Entry::Occupied(mut entry) => {
                self.bytes -= entry.key().len() + entry.get().bytes() + CHANGE_OVERHEAD_BYTES;
                let above = match (entry.get(), slot) {
                    (Slot::New(_), Slot::Gone) => {
                        entry.remove();
                        return;
                    }
                    (Slot::New(_), Slot::New(value) | Slot::Put(value)) => Slot::New(value),
                    (Slot::Put(_) | Slot::Gone, Slot::New(value) | Slot::Put(value)) => {
                        Slot::Put(value)
                    }
                    (Slot::Put(_) | Slot::Gone, Slot::Gone) => Slot::Gone,
                };
                self.bytes += entry.key().len() + above.bytes() + CHANGE_OVERHEAD_BYTES;
                entry.insert(above);
            }
        }
    }

    /// Applies all changes of `above`.
    pub(super) fn absorb(&mut self, above: Overlay) {
        if self.is_empty() {
            *self = above;
            return;
        }
        for (key, slot) in above.slots {
            self.apply(key, slot);
        }
    }

    /// All changes, in the order of their keys.
    pub(super) fn iter(&self) -> btree_map::Iter<'_, ShortKey, Slot> {
        self.slots.iter()
    }

    /// Approximate memory use in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there are no changes.
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

/// Overlays that views can share, the oldest first. A shared one never changes.
#[derive(Clone, Default)]
pub(super) struct Stack(Vec<Arc<Overlay>>);

impl Stack {
    /// Adds changes. A shared overlay is copied only for changes of half its size, so both the
    /// height and the copies of a row stay logarithmic.
    pub(super) fn absorb(&mut self, mut top: Overlay) {
        while let Some(below) = self
            .0
            .pop_if(|below| Arc::get_mut(below).is_some() || below.bytes() <= 2 * top.bytes())
        {
            let mut below = Arc::unwrap_or_clone(below);
            below.absorb(top);
            top = below;
        }
        if !top.is_empty() {
            self.0.push(Arc::new(top));
        }
    }

    /// The overlays, topmost first.
    pub(super) fn layers(&self) -> impl Iterator<Item = &Arc<Overlay>> {
        self.0.iter().rev()
    }

    /// All changes as one overlay.
    pub(super) fn flattened(&self) -> Arc<Overlay> {
        let merge = |mut below: Arc<Overlay>, above| {
            Arc::make_mut(&mut below).absorb(Arc::unwrap_or_clone(above));
            below
        };
        self.0.iter().cloned().reduce(merge).unwrap_or_default()
    }

    /// Whether the changes `above` remove more bytes of these values than they add.
    pub(super) fn shrinks_under(&self, above: &Stack) -> bool {
        let (own, above) = (self.flattened(), above.flattened());
        let len = |slot: &Slot| slot.value().map_or(0, <[u8]>::len);
        let replaced = own.iter().filter(|(key, _)| above.get(key).is_some());
        let removed: usize = replaced.map(|(_, slot)| len(slot)).sum();
        let left = above
            .iter()
            .try_fold(removed, |left, (_, slot)| left.checked_sub(len(slot)));
        left > Some(0)
    }

    /// Returns these changes followed by those `above`.
    pub(super) fn under(&self, above: Stack) -> Stack {
        Stack([self.0.clone(), above.0].concat())
    }

    /// See [`Overlay::bytes`].
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|layer| layer.bytes()).sum()
    }

    /// Whether there are no changes.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

const HEAD_BYTES: usize = 32;

/// Bytes in their usual order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ShortKey {
    /// The first bytes, padded with zeros.
    head: [u8; HEAD_BYTES],
    rest: Rest,
}

/// Keys with equal heads sort by this.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Rest {
    /// The length of a key that fits into the head.
    Length(usize),
    /// All bytes of a longer key.
    Whole(Box<[u8]>),
}

impl ShortKey {
    pub(super) fn of(bytes: &[u8]) -> ShortKey {
        let (mut head, length) = ([0; HEAD_BYTES], bytes.len().min(HEAD_BYTES));
        head[..length].copy_from_slice(&bytes[..length]);
        let rest = match length == bytes.len() {
            true => Rest::Length(length),
            false => Rest::Whole(bytes.into()),
        };
        ShortKey { head, rest }
    }
}

impl Deref for ShortKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.rest {
            Rest::Length(length) => &self.head[..*length],
            Rest::Whole(bytes) => bytes,
        }
    }
}

impl Ord for ShortKey {
    #[inline]
    fn cmp(&self, other: &ShortKey) -> Ordering {
        let half = |key: &ShortKey, at: usize| u128::from_be_bytes(key.head.as_chunks().0[at]);
        (half(self, 0).cmp(&half(other, 0)))
            .then_with(|| half(self, 1).cmp(&half(other, 1)))
            .then_with(|| self.rest.cmp(&other.rest))
    }
}

impl PartialOrd for ShortKey {
    fn partial_cmp(&self, other: &ShortKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> ShortKey {
        ShortKey::of(b"key")
    }

    fn value() -> Box<[u8]> {
        Box::from(&b"value"[..])
    }

    #[test]
    fn a_stack_stays_low_while_every_state_is_shared() {
        let (mut stack, mut views) = (Stack::default(), Vec::new());
        for number in 0..1000_u32 {
            let mut change = Overlay::default();
            change.apply(ShortKey::of(&number.to_be_bytes()), Slot::New(value()));
            stack.absorb(change);
            assert!(stack.layers().count() <= 10);
            views.push(stack.clone());
        }
        assert_eq!(views[499].flattened().iter().count(), 500);
        drop(views);
        stack.absorb(Overlay::default());
        assert_eq!(stack.layers().count(), 1);
    }

    #[test]
    fn deleting_a_new_key_leaves_no_tombstone() {
        let mut overlay = Overlay::default();
        overlay.apply(key(), Slot::New(value()));
        overlay.apply(key(), Slot::Put(value()));
        overlay.apply(key(), Slot::Gone);
        assert!(overlay.is_empty());
        assert_eq!(overlay.bytes(), 0);
    }

    #[test]
    fn a_deleted_key_keeps_shadowing_lower_layers() {
        let mut overlay = Overlay::default();
        overlay.apply(key(), Slot::Gone);
        overlay.apply(key(), Slot::New(value()));
        assert_eq!(overlay.get(b"key"), Some(&Slot::Put(value())));
        overlay.apply(key(), Slot::Gone);
        assert_eq!(overlay.get(b"key"), Some(&Slot::Gone));
    }

    #[test]
    fn keys_sort_as_their_bytes() {
        let key = |length, at| Vec::from_iter((0..length).map(|place| u8::from(place == at)));
        let all =
            Vec::from_iter((0..36).flat_map(|length| (0..=length).map(move |at| key(length, at))));
        for one in &all {
            assert_eq!(*ShortKey::of(one), **one);
            for other in &all {
                assert_eq!(ShortKey::of(one).cmp(&ShortKey::of(other)), one.cmp(other));
            }
        }
    }
}
