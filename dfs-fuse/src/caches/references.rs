//! The kernel's references to regular files.
//!
//! A bind mount or an O_PATH descriptor uses a file without opening it. The mount therefore pins a file
//! before it removes the file's name, and unpins it when the kernel sends FORGET.
//!
//! The mount does not pin a file that the kernel has seen under several names. A stale cached entry could
//! delay FORGET indefinitely, and the file's space would not return.

use dfs_client::OpenFile;
use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
    name::Name,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

/// Renames that count as recent. The bound keeps the removal of many renamed files fast.
const RENAMED_MAX: usize = 16;

/// Maximum records. The kernel caches far more inodes, but looks up an older name again before its removal.
const FILES_MAX: usize = 400_000;

/// A directory and a name in it.
type Place<'a> = (InodeId, &'a Name);

/// The names under which the kernel may cache a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Aliases {
    #[default]
    None,
    /// The hash of the only name.
    One(u64),
    Several,
}

impl Aliases {
    fn only(place: Place<'_>) -> Aliases {
        let mut hasher = DefaultHasher::new();
        place.hash(&mut hasher);
        Aliases::One(hasher.finish())
    }
}

#[derive(Debug, Default)]
struct Referenced {
    lookups: u64,
    aliases: Aliases,
    /// The directory of the name that was used last.
    directory: Option<InodeId>,
    pin: Option<Arc<OpenFile>>,
}

/// One record for each recently used regular file in the kernel's inode cache.
#[derive(Debug)]
pub(crate) struct References {
    files: Mutex<LruCache<InodeId, Referenced>>,
    /// The files renamed last, newest first.
    renamed: Mutex<VecDeque<InodeId>>,
}

impl Default for References {
    fn default() -> References {
        References {
            files: Mutex::new(LruCache::unbounded()),
            renamed: Mutex::default(),
        }
    }
}

impl References {
    /// Counts an entry. Call this before the reply that carries the entry.
    pub(crate) fn add(&self, attr: &Attr, place: Option<Place<'_>>) {
        if attr.kind != FileKind::File {
            return;
        }
        let new = place.map_or(Aliases::None, Aliases::only);
        let mut files = self.files.lock();
        if files.len() >= FILES_MAX
            && let Some((inode, oldest)) = files.pop_lru()
            && oldest.pin.is_some()
        {
            files.put(inode, oldest);
        }
        let file = files.get_or_insert_mut(attr.inode, Referenced::default);
        file.lookups += 1;
        file.directory = place.map(|(directory, _)| directory).or(file.directory);
        file.aliases = match (file.aliases, new) {
            (Aliases::None, other) | (other, Aliases::None) => other,
            (old, new) if old == new => old,
            _ => Aliases::Several,
        };
    }

    /// Follows a rename on this mount, which moves the kernel's entry.
    pub(crate) fn moved(&self, inode: InodeId, from: Place<'_>, to: Place<'_>) {
        if let Some(file) = self.files.lock().get_mut(&inode)
            && file.aliases == Aliases::only(from)
        {
            file.aliases = Aliases::only(to);
            file.directory = Some(to.0);
        }
        let mut renamed = self.renamed.lock();
        renamed.push_front(inode);
        renamed.truncate(RENAMED_MAX);
    }

    /// The directory in which the kernel last found a regular file.
    pub(crate) fn directory_of(&self, inode: InodeId) -> Option<InodeId> {
        self.files.lock().get(&inode)?.directory
    }

    /// Whether this mount renamed the file recently, as an editor does with its backup.
    pub(crate) fn was_renamed(&self, inode: InodeId) -> bool {
        self.renamed.lock().contains(&inode)
    }

    /// Whether `inode` is a regular file that the kernel caches under this name only.
    pub(crate) fn is_only_at(&self, inode: InodeId, place: Place<'_>) -> bool {
        let aliases = self.files.lock().get(&inode).map(|file| file.aliases);
        aliases == Some(Aliases::only(place))
    }

    /// Holds `pin` until the next FORGET of its file.
    pub(crate) fn keep(&self, pin: Option<Arc<OpenFile>>) {
        if let Some(pin) = pin
            && let Some(file) = self.files.lock().get_mut(&pin.inode())
        {
            pin.record(crate::record::PIN);
            file.pin = Some(pin);
        }
    }

    /// Like [`References::keep`], also for a file that only an earlier process has shown to the kernel.
    pub(crate) fn inherit(&self, pin: Arc<OpenFile>) {
        self.files
            .lock()
            .get_or_insert(pin.inode(), Referenced::default);
        self.keep(Some(pin));
    }

    /// Applies a FORGET.
    pub(crate) fn forget(&self, inode: InodeId, lookups: u64) {
        let mut files = self.files.lock();
        let Some(file) = files.peek_mut(&inode) else {
            return;
        };
        // Any FORGET unpins, so that a reply that the kernel rejected cannot leak space.
        let pin = file.pin.take();
        file.lookups = file.lookups.saturating_sub(lookups);
        if file.lookups == 0 {
            files.pop(&inode);
        }
        drop(files);
        drop(pin);
    }
}
