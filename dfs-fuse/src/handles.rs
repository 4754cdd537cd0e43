//! Table of open files or directories, indexed by FUSE file handle.
//!
//! A handle is a slot index, so lookups need no search. The kernel uses a handle only between the
//! open reply and the release, so a freed slot can be reused at once.

use fuser::FileHandle;
use parking_lot::RwLock;
use std::sync::Arc;

/// Open objects of one type.
#[derive(Debug)]
pub(crate) struct Handles<T> {
    slots: RwLock<Slots<T>>,
}

#[derive(Debug)]
struct Slots<T> {
    used: Vec<Option<Arc<T>>>,
    free: Vec<usize>,
}

impl<T> Handles<T> {
    /// Creates an empty table.
    pub(crate) fn new() -> Handles<T> {
        Handles {
            slots: RwLock::new(Slots {
                used: Vec::new(),
                free: Vec::new(),
            }),
        }
    }

    /// Stores an open object and returns its handle.
    pub(crate) fn insert(&self, open: T) -> FileHandle {
        let mut slots = self.slots.write();
        let index = slots.free.pop().unwrap_or(slots.used.len());
        if index == slots.used.len() {
            slots.used.push(None);
        }
        slots.used[index] = Some(Arc::new(open));
        FileHandle(index as u64)
    }

    /// Returns the object behind a handle.
    pub(crate) fn get(&self, handle: FileHandle) -> Option<Arc<T>> {
        let index = usize::try_from(handle.0).ok()?;
        self.slots.read().used.get(index)?.clone()
    }

    /// Releases a handle.
    pub(crate) fn remove(&self, handle: FileHandle) -> Option<Arc<T>> {
        let index = usize::try_from(handle.0).ok()?;
        let mut slots = self.slots.write();
        let open = slots.used.get_mut(index)?.take()?;
        slots.free.push(index);
        Some(open)
    }

    /// Calls `visit` on every open object.
    pub(crate) fn each(&self, visit: impl FnMut(&Arc<T>)) {
        self.slots.read().used.iter().flatten().for_each(visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_used_again_only_after_its_release() {
        let handles = Handles::new();
        let first = handles.insert("first");
        let second = handles.insert("second");
        assert_ne!(first, second);
        assert_eq!(handles.get(second).as_deref(), Some(&"second"));
        assert_eq!(handles.remove(first).as_deref(), Some(&"first"));
        assert_eq!(handles.get(first), None);
        assert_eq!(handles.remove(first), None, "released twice");
        assert_eq!(handles.insert("third"), first);
        let mut open = Vec::new();
        handles.each(|name| open.push(**name));
        assert_eq!(open, ["third", "second"]);
    }

    #[test]
    fn an_unallocated_handle_is_not_found() {
        let handles: Handles<()> = Handles::new();
        assert!(handles.get(FileHandle(0)).is_none());
        assert!(handles.remove(FileHandle(u64::MAX)).is_none());
    }
}
