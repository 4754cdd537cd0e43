//! Buffers a window of entries for each open directory, and maps readdir offsets to cookies.
//!
//! A kernel request takes a few hundred entries. The mount fetches more from the master and buffers
//! the rest. Offsets are stable under concurrent changes: they are the master's cookies plus two,
//! for `.` and `..`.
//!
//! A name removed through this mount is never returned again, even if a window still holds it. The
//! kernel would cache it as a live entry.

use dfs_client::{Dfs, DirectoryHandle, Error};
use dfs_proto::{
    id::InodeId,
    name::Name,
    view::{Cookie, ENTRIES_PER_ANSWER_MAX, Entry, Listing},
};
use parking_lot::{Mutex, MutexGuard};
use std::{collections::HashSet, time::Duration};

/// Entries requested for the first window. Each following window doubles the number.
const FIRST_ENTRIES: u32 = 256;

/// Maximum age of a usable window.
const WINDOW_AGE: Duration = Duration::from_millis(500);

/// The offset that resumes after `.`.
pub(crate) const AFTER_DOT: u64 = 1;

/// The offset that resumes after `..`.
pub(crate) const AFTER_DOTS: u64 = 2;

/// Returns the offset that resumes after the entry with this cookie.
pub(crate) fn offset_after(cookie: Cookie) -> u64 {
    cookie.saturating_add(AFTER_DOTS)
}

/// Returns the cookie after which a listing at `offset` resumes.
pub(crate) fn cookie_before(offset: u64) -> Cookie {
    offset.saturating_sub(AFTER_DOTS)
}

/// An open directory.
#[derive(Debug)]
pub(crate) struct OpenDirectory {
    /// The directory's inode.
    pub(crate) inode: InodeId,
    /// Whether the kernel caches the listing.
    pub(crate) kept: bool,
    /// Whether reading it sets its access time.
    pub(crate) counted: bool,
    /// The handle for fsync; absent only in tests.
    pub(crate) handle: Option<DirectoryHandle>,
    /// The handle in the journal.
    pub(crate) record: dfs_host::journal::Recorded,
    window: Mutex<Window>,
}

/// A recently fetched run of directory entries.
#[derive(Debug)]
pub(crate) struct Window {
    after: Cookie,
    entries: Vec<Entry>,
    complete: bool,
    /// The first cookie assigned after the listing began. The listing stops there; otherwise a
    /// program that creates or renames entries while iterating would never finish.
    end: Cookie,
    cut: bool,
    attrs: bool,
    fetched: Option<Duration>,
    /// The directory version of the entries, if it is certain.
    version: Option<u64>,
    gone: HashSet<Name>,
    next_limit: u32,
}

impl OpenDirectory {
    /// fsync(2) of the directory.
    pub(crate) async fn sync(&self, dfs: &Dfs) -> Result<(), Error> {
        match &self.handle {
            Some(handle) => dfs.sync_directory(handle).await,
            None => dfs.sync_names().await,
        }
    }

    /// Opens directory `inode` with an empty window.
    pub(crate) fn new(inode: InodeId, kept: bool, counted: bool) -> OpenDirectory {
        OpenDirectory {
            inode,
            kept,
            counted,
            handle: None,
            record: Default::default(),
            window: Mutex::new(Window {
                after: 0,
                entries: Vec::new(),
                complete: false,
                end: Cookie::MAX,
                cut: false,
                attrs: false,
                fetched: None,
                version: None,
                gone: HashSet::new(),
                next_limit: FIRST_ENTRIES,
            }),
        }
    }

    /// Locks the window.
    pub(crate) fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }
}

impl Window {
    /// Whether the window can serve the entries after `after` at `now` (monotonic), with attributes
    /// if `attrs` is set.
    pub(crate) fn covers(&self, after: Cookie, attrs: bool, now: Duration) -> bool {
        let young = self
            .fetched
            .is_some_and(|at| now.saturating_sub(at) < WINDOW_AGE);
        let last = self.entries.last().map_or(self.after, |last| last.cookie);
        let inside = after >= self.after && (after < last || (self.complete && after == last));
        young && inside && (self.attrs || !attrs)
    }

    /// The entries after `after`, without those that were removed meanwhile.
    pub(crate) fn entries_after(&self, after: Cookie) -> impl Iterator<Item = &Entry> {
        let from = self.entries.partition_point(|entry| entry.cookie <= after);
        let rest = self.entries[from..].iter();
        rest.filter(|entry| !self.gone.contains(&entry.name))
    }

    /// Whether the directory has no entries after `after`.
    pub(crate) fn is_at_end(&self, after: Cookie) -> bool {
        self.complete && self.entries_after(after).next().is_none()
    }

    /// Returns the next fetch size, which doubles during a sequential listing and resets after a
    /// seek.
    pub(crate) fn limit_after(&mut self, after: Cookie) -> u32 {
        let goes_on = self.entries.last().is_some_and(|last| last.cookie == after);
        if !goes_on {
            self.next_limit = FIRST_ENTRIES;
        }
        let limit = self.next_limit;
        self.next_limit = (limit * 2).min(ENTRIES_PER_ANSWER_MAX);
        limit
    }

    /// Stores the entries after `after`, fetched at `now`. The kernel holds the directory lock
    /// during the fetch, so this mount removed no name meanwhile.
    pub(crate) fn take(&mut self, after: Cookie, listing: Listing, attrs: bool, now: Duration) {
        if after == 0 || self.end == Cookie::MAX {
            self.end = listing.next;
        }
        self.after = after;
        self.entries = listing.entries;
        // A cookie that moves backwards would make the listing loop forever.
        self.entries.retain(|entry| entry.cookie > after);
        self.entries.sort_by_key(|entry| entry.cookie);
        let ends = self
            .entries
            .last()
            .is_some_and(|last| last.cookie >= self.end);
        self.entries.retain(|entry| entry.cookie < self.end);
        self.complete = listing.complete || ends;
        self.cut = ends;
        self.attrs = attrs;
        self.fetched = Some(now);
        self.version = None;
        self.gone.clear();
    }

    /// Returns the entries' directory version, if it is certain. Set after [`Window::take`].
    pub(crate) fn version(&self) -> Option<u64> {
        self.version
    }

    /// Sets the version, unless the window omits entries created after the listing began.
    pub(crate) fn set_version(&mut self, version: Option<u64>) {
        self.version = version.filter(|_| !self.cut);
    }

    /// Invalidates the window, so that the next readdir fetches from the master.
    pub(crate) fn forget(&mut self) {
        self.fetched = None;
    }

    /// Hides a name that was removed through this mount.
    pub(crate) fn remove(&mut self, name: &Name) {
        if self.fetched.is_some() {
            self.gone.insert(name.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::attr::FileKind;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// A reference model of a directory: all entries by cookie.
    #[derive(Default)]
    struct Directory {
        entries: BTreeMap<Cookie, Name>,
        cookies: Cookie,
    }

    impl Directory {
        fn add(&mut self) {
            self.cookies += 1;
            let name = Name::new(format!("n{}", self.cookies).as_bytes()).expect("a valid name");
            self.entries.insert(self.cookies, name);
        }

        fn remove_nth(&mut self, n: usize) -> Option<Name> {
            let cookie = *self.entries.keys().nth(n)?;
            self.entries.remove(&cookie)
        }

        fn list(&self, after: Cookie, limit: usize) -> Listing {
            let rest = self.entries.range(after + 1..);
            let entries: Vec<Entry> = rest
                .clone()
                .take(limit)
                .map(|(&cookie, name)| Entry {
                    cookie,
                    name: name.clone(),
                    inode: InodeId(cookie + 100),
                    kind: FileKind::File,
                    attr: None,
                })
                .collect();
            Listing {
                complete: rest.count() <= limit,
                entries,
                next: self.cookies + 1,
            }
        }
    }

    proptest! {
        /// Under concurrent changes, a listing returns each surviving name exactly once, and no
        /// removed name.
        #[test]
        fn a_listing_has_surviving_names_once_and_no_removed_name(
            names in 0usize..60,
            window_entries in 1usize..20,
            answer_entries in 1usize..8,
            events in prop::collection::vec((0usize..3, 0usize..60), 0..60),
        ) {
            let start = Duration::from_secs(3600);
            let mut directory = Directory::default();
            (0..names).for_each(|_| directory.add());
            let at_first: HashSet<Cookie> = directory.entries.keys().copied().collect();
            let open = OpenDirectory::new(InodeId(9), false, false);
            let mut events = events.into_iter();
            let mut listed = Vec::new();
            let mut after = 0;
            loop {
                if !open.window().covers(after, false, start) {
                    let listing = directory.list(after, window_entries);
                    open.window().take(after, listing, false, start);
                }
                let window = open.window();
                let answer: Vec<Cookie> =
                    window.entries_after(after).take(answer_entries).map(|e| e.cookie).collect();
                drop(window);
                for cookie in &answer {
                    prop_assert!(directory.entries.contains_key(cookie), "listed a removed name");
                }
                let Some(&last) = answer.last() else {
                    // All entries of the window were removed. Continue after it, unless it was the
                    // last.
                    let window = open.window();
                    let end = window.entries.last().map_or(after, |e| e.cookie);
                    if window.complete { break; }
                    after = end;
                    continue;
                };
                listed.extend(answer);
                after = last;
                match events.next() {
                    Some((0, _)) => directory.add(),
                    Some((_, n)) => if let Some(name) = directory.remove_nth(n) {
                        open.window().remove(&name);
                    },
                    None => {}
                }
            }
            prop_assert!(listed.iter().all(|cookie| *cookie <= names as u64), "listed a newer name");
            let unique: HashSet<Cookie> = listed.iter().copied().collect();
            prop_assert_eq!(unique.len(), listed.len(), "a name was listed twice");
            for cookie in at_first.iter().filter(|c| directory.entries.contains_key(c)) {
                prop_assert!(unique.contains(cookie), "a name that stayed was not listed");
            }
        }
    }

    #[test]
    fn a_window_is_not_used_if_expired_or_lacking_attributes() {
        let start = Duration::from_secs(3600);
        let mut directory = Directory::default();
        directory.add();
        let open = OpenDirectory::new(InodeId(9), false, false);
        assert!(
            !open.window().covers(0, false, start),
            "nothing was read yet"
        );
        open.window().take(0, directory.list(0, 10), false, start);
        assert!(open.window().covers(0, false, start));
        assert!(open.window().covers(1, false, start), "the end is known");
        assert!(!open.window().covers(0, true, start));
        assert!(!open.window().covers(0, false, start + WINDOW_AGE));
        assert!(!open.window().covers(2, false, start));
        open.window().forget();
        assert!(!open.window().covers(0, false, start));
    }

    #[test]
    fn windows_grow_while_reading_goes_on() {
        let mut directory = Directory::default();
        (0..2000).for_each(|_| directory.add());
        let open = OpenDirectory::new(InodeId(9), false, false);
        let (mut after, mut limits) = (0, Vec::new());
        for _ in 0..3 {
            let limit = open.window().limit_after(after);
            let listing = directory.list(after, limit as usize);
            let last = listing.entries.last().map_or(after, |e| e.cookie);
            limits.push(limit);
            open.window().take(after, listing, false, Duration::ZERO);
            after = last;
        }
        assert_eq!(limits, [256, 512, 1024]);
        assert_eq!(open.window().limit_after(0), 256, "rewound");
    }
}
