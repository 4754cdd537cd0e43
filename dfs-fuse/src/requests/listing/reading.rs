//! Serves readdir and readdirplus from an open directory's window of entries.
//!
//! The kernel caches the attributes in a readdirplus reply. Buffered entries are therefore returned
//! only under a cache grant for each; otherwise the window is fetched again. A fetch for the
//! current request is safe. The kernel holds the directory lock, and ignores attributes older than
//! its own later changes.
//!
//! The kernel lists an entry whose `fuse_entry_out` is zero, but caches no inode for it. fuser
//! cannot zero that part and keep the inode number, so this module encodes the reply itself.

use super::{AFTER_DOT, AFTER_DOTS, Callers, Listed, Names, OpenDirectory, Window};
use crate::{
    caches::{Invalidator, References},
    metrics::Verb,
    requests::{
        answer::{Answers, Refuse, Request},
        attr, listing,
    },
    top,
};
use dfs_client::{CacheGrant, Dfs, Kept};
use dfs_host::clock::Clock;
use dfs_proto::{attr::FileKind, id::InodeId, view::Entry};
use fuser::{
    Errno, FileAttr, FileType, Generation, INodeNo, ReplyDirectory, ReplyDirectoryPlus, RequestId,
};
use std::{ffi::OsStr, fs::File, io::Write, os::unix::ffi::OsStrExt, sync::Arc, time::Duration};
use tracing::{Dispatch, dispatcher};

/// A readdir reply under construction.
pub(crate) trait Page: Refuse {
    /// Whether its entries carry attributes.
    const ATTRS: bool;

    /// Adds an entry. Returns `false` if the reply is full.
    fn try_add(
        &mut self,
        next: u64,
        name: &OsStr,
        attr: &FileAttr,
        validity: (Duration, Generation),
    ) -> bool;

    /// Sends the reply.
    fn finish(self);
}

impl Page for ReplyDirectory {
    const ATTRS: bool = false;

    fn try_add(
        &mut self,
        next: u64,
        name: &OsStr,
        attr: &FileAttr,
        _: (Duration, Generation),
    ) -> bool {
        !self.add(attr.ino, next, attr.kind, name)
    }

    fn finish(self) {
        self.ok();
    }
}

impl Page for ReplyDirectoryPlus {
    const ATTRS: bool = true;

    fn try_add(
        &mut self,
        next: u64,
        name: &OsStr,
        attr: &FileAttr,
        (ttl, generation): (Duration, Generation),
    ) -> bool {
        !self.add(attr.ino, next, name, &ttl, attr, generation)
    }

    fn finish(self) {
        self.ok();
    }
}

impl Page for BareReply {
    const ATTRS: bool = false;

    fn try_add(
        &mut self,
        next: u64,
        name: &OsStr,
        attr: &FileAttr,
        _: (Duration, Generation),
    ) -> bool {
        self.try_add(attr.ino, next, attr.kind, name.as_bytes())
    }

    fn finish(self) {
        self.send();
    }
}

/// Reads directories.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) dfs: Dfs,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) invalidator: Invalidator,
    pub(crate) references: Arc<References>,
    pub(crate) listed: Arc<Listed>,
    pub(crate) callers: Arc<Callers>,
}

impl Reader {
    /// Chooses the kernel's cache mode for an opendir.
    pub(crate) fn opens(&self, inode: InodeId) -> Names {
        let now = self.clock.monotonic();
        let cache_grant = self.dfs.cache_grant();
        self.listed.opens(inode, version(&cache_grant, inode), now)
    }

    /// Fills `page` with the entries from `offset`: inline if the window covers them, else in a
    /// task.
    pub(crate) fn read<P: Page>(
        &self,
        answers: &Answers,
        directory: Arc<OpenDirectory>,
        offset: u64,
        mut page: P,
    ) {
        let request = Request {
            verb: if P::ATTRS {
                Verb::Readdirplus
            } else {
                Verb::Readdir
            },
            inode: directory.inode,
        };
        // The kernel uses its copy of a listing from the last reply on. An unleased part must be gone by then.
        let has_unleased =
            offset >= AFTER_DOTS && directory.kept && directory.window().version().is_none();
        if offset < AFTER_DOTS {
            directory.window().forget();
        } else if !has_unleased && self.fill_from_window(&directory, offset, &mut page) {
            answers.metrics.hit(request);
            self.accessed(&directory);
            page.finish();
            return self.after_reply(answers, &directory);
        }
        let (reader, open) = (self.clone(), directory.clone());
        let work = async move {
            if has_unleased {
                reader.invalidator.listing(open.inode).await;
                let (window, after) = (open.window(), listing::cookie_before(offset));
                if window.covers(after, P::ATTRS, reader.clock.monotonic())
                    && window.is_at_end(after)
                {
                    return Ok(open.inode);
                }
            }
            reader.fetch(&open, offset, P::ATTRS).await
        };
        let (reader, then) = (self.clone(), answers.clone());
        answers.later(request, page, work, move |mut page, parent| {
            reader.fill(&directory, offset, parent, &mut page);
            reader.accessed(&directory);
            page.finish();
            reader.after_reply(&then, &directory);
        });
    }

    /// Invalidates a listing once the kernel has cached it, if no recall would report a change.
    fn after_reply(&self, answers: &Answers, directory: &OpenDirectory) {
        if directory.kept && directory.window().version().is_none() {
            let forget = self.invalidator.clone().list_soon(directory.inode);
            answers.spawn_unbounded(forget);
        }
    }

    fn accessed(&self, directory: &OpenDirectory) {
        if directory.counted {
            self.dfs.accessed(directory.inode);
        }
    }

    /// Fetches the window at `offset`, and the inode of `..` if needed.
    async fn fetch(
        &self,
        directory: &OpenDirectory,
        offset: u64,
        attrs: bool,
    ) -> Result<InodeId, dfs_client::Error> {
        let inode = directory.inode;
        let after = listing::cookie_before(offset);
        let limit = directory.window().limit_after(after);
        // Names alone are small.
        let limit = if attrs { limit } else { limit * 4 };
        let parent = async {
            match inode {
                _ if inode == top::get() => Ok(inode),
                _ if offset < AFTER_DOTS => self.dfs.parent(inode).await,
                _ => Ok(inode),
            }
        };
        let before = version(&self.dfs.cache_grant(), inode);
        let listing = self.dfs.readdir(inode, after, limit, attrs);
        let (listing, parent) = tokio::try_join!(listing, parent)?;
        let now = self.clock.monotonic();
        let unchanged = before.filter(|_| before == version(&self.dfs.cache_grant(), inode));
        let mut window = directory.window();
        window.take(after, listing, attrs, now);
        window.set_version(unchanged);
        Ok(parent)
    }

    /// Fills the page from a window that was just fetched.
    fn fill<P: Page>(&self, directory: &OpenDirectory, offset: u64, parent: InodeId, page: &mut P) {
        let dots = [
            (AFTER_DOT, ".", directory.inode),
            (AFTER_DOTS, "..", parent),
        ];
        for (next, name, inode) in dots {
            let dot = directory_of(inode);
            if offset < next
                && !page.try_add(
                    next,
                    OsStr::new(name),
                    &dot,
                    (Duration::ZERO, Generation(0)),
                )
            {
                return;
            }
        }
        let (mut window, cache_grant) = (directory.window(), self.dfs.cache_grant());
        self.before_reply(directory.inode, &mut window, &cache_grant);
        for entry in window.entries_after(listing::cookie_before(offset)) {
            let kept = match &entry.attr {
                Some(attr) => cache_grant.name_or(directory.inode, &entry.name, Some(attr.clone())),
                // Skip a dangling entry and list the rest. `dfs check` reports it.
                None if P::ATTRS => continue,
                None => Kept::default(),
            };
            if !self.try_add(page, directory.inode, entry, (&kept, &cache_grant)) {
                return;
            }
        }
    }

    /// Fills the page from the buffered window. Returns `false`, with nothing added, if the window
    /// is no longer valid.
    fn fill_from_window<P: Page>(
        &self,
        directory: &OpenDirectory,
        offset: u64,
        page: &mut P,
    ) -> bool {
        let after = listing::cookie_before(offset);
        let mut window = directory.window();
        if !window.covers(after, P::ATTRS, self.clock.monotonic()) {
            return false;
        }
        let (mut added, cache_grant) = (false, self.dfs.cache_grant());
        self.before_reply(directory.inode, &mut window, &cache_grant);
        for entry in window.entries_after(after) {
            let kept = if P::ATTRS {
                let Some((attr, _)) = cache_grant.attr(entry.inode) else {
                    return added;
                };
                cache_grant.name_or(directory.inode, &entry.name, Some(attr))
            } else {
                Kept::default()
            };
            if !self.try_add(page, directory.inode, entry, (&kept, &cache_grant)) {
                return true;
            }
            added = true;
        }
        added || window.is_at_end(after)
    }

    /// Records that the window's entries are being sent to the kernel.
    fn before_reply(&self, directory: InodeId, window: &mut Window, cache_grant: &CacheGrant<'_>) {
        self.invalidator.note_reply([]);
        self.invalidator.note_listed(directory);
        let of = window.version();
        let certain = of.filter(|_| of == version(cache_grant, directory));
        window.set_version(certain);
        self.listed.note_reply(directory, certain);
    }

    fn try_add<P: Page>(
        &self,
        page: &mut P,
        parent: InodeId,
        entry: &Entry,
        (kept, cache_grant): (&Kept, &CacheGrant<'_>),
    ) -> bool {
        let next = listing::offset_after(entry.cookie);
        let name = OsStr::from_bytes(entry.name.as_bytes());
        let attr = kept.attr.as_ref();
        // An invalidation has no effect until the kernel has instantiated the inode from this
        // reply.
        if let Some(attr) = attr {
            self.invalidator.note_listed(attr.inode);
        }
        let both = kept.attr_for.min(kept.name_for);
        let leased = both * u32::from(P::ATTRS);
        let both = self
            .invalidator
            .grant((parent, &entry.name), Some(entry.kind), leased);
        let directory = attr.filter(|attr| attr.kind == FileKind::Directory);
        let (known, both) = match attr.map(|attr| self.invalidator.presentable(attr, both)) {
            Some((shown, left)) => (attr::to_kernel(&shown), left),
            None => (kind_only(entry.inode, entry.kind), both),
        };
        let generation = Generation(cache_grant.generation(entry.inode));
        let added = page.try_add(next, name, &known, (both, generation));
        if let Some(attr) = attr.filter(|_| added && P::ATTRS) {
            cache_grant.announce(attr.inode);
            self.references.add(attr, Some((parent, &entry.name)));
            let place = (parent, entry.name.clone());
            self.invalidator
                .places()
                .list(place, directory.map(|attr| attr.inode));
        }
        added
    }
}

/// Returns a directory's version, if a lease guarantees that it is current.
fn version(cache_grant: &CacheGrant<'_>, directory: InodeId) -> Option<u64> {
    cache_grant
        .attr(directory)
        .map(|(attr, _)| attr.data_version)
}

/// Returns placeholder attributes for an entry of a plain readdir.
fn kind_only(inode: InodeId, kind: FileKind) -> FileAttr {
    FileAttr {
        ino: INodeNo(inode.0),
        kind: attr::kind(kind),
        ..attr::absent()
    }
}

/// Returns placeholder attributes for `.` and `..`, which the kernel ignores.
fn directory_of(inode: InodeId) -> FileAttr {
    FileAttr {
        ino: INodeNo(inode.0),
        kind: FileType::Directory,
        ..attr::absent()
    }
}

/// The sizes of `fuse_out_header`, `fuse_entry_out` and `fuse_dirent` in linux/fuse.h.
const HEADER_BYTES: usize = 16;
const LOOKUP_BYTES: usize = 128;
const DIRENT_BYTES: usize = 24;

/// The reply under construction.
#[derive(Debug)]
pub(crate) struct BareReply {
    /// The descriptor on which the request arrived.
    device: Arc<File>,
    request: RequestId,
    unused: ReplyDirectoryPlus,
    bytes: Vec<u8>,
}

impl BareReply {
    pub(crate) fn new(device: Arc<File>, request: RequestId, unused: ReplyDirectoryPlus) -> Self {
        BareReply {
            device,
            request,
            unused,
            bytes: vec![0; HEADER_BYTES],
        }
    }

    /// Adds an entry, after which a listing resumes at `next`. Returns `false` if the reply is full.
    pub(crate) fn try_add(
        &mut self,
        inode: INodeNo,
        next: u64,
        kind: FileType,
        name: &[u8],
    ) -> bool {
        let start = self.bytes.len();
        let end = start + (LOOKUP_BYTES + DIRENT_BYTES + name.len()).next_multiple_of(8);
        if end - HEADER_BYTES > self.unused.remaining_capacity() {
            return false;
        }
        let name_bytes = u32::try_from(name.len()).expect("at most 255");
        self.bytes.resize(start + LOOKUP_BYTES, 0);
        self.bytes.extend(inode.0.to_ne_bytes());
        self.bytes.extend(next.to_ne_bytes());
        self.bytes.extend(name_bytes.to_ne_bytes());
        self.bytes.extend(u32::from(entry_type(kind)).to_ne_bytes());
        self.bytes.extend(name);
        self.bytes.resize(end, 0);
        true
    }

    /// Sends the reply.
    pub(crate) fn send(mut self) {
        let len = u32::try_from(self.bytes.len()).expect("the kernel's buffer is smaller");
        self.bytes[..4].copy_from_slice(&len.to_ne_bytes());
        self.bytes[8..HEADER_BYTES].copy_from_slice(&self.request.0.to_ne_bytes());
        match (&*self.device).write_all(&self.bytes) {
            // fuser insists on its own reply. The kernel rejects that one, which fuser would log.
            Ok(()) => dispatcher::with_default(&Dispatch::none(), || self.refuse(Errno::EIO)),
            Err(error) => {
                // ENOENT and ENODEV: the request or the mount has ended.
                if !matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) {
                    tracing::warn!("the kernel rejected a listing; readdir fails: {error}");
                }
                self.refuse(Errno::EIO);
            }
        }
    }
}

impl Refuse for BareReply {
    fn refuse(self, errno: Errno) {
        self.unused.error(errno);
    }
}

fn entry_type(kind: FileType) -> u8 {
    match kind {
        FileType::NamedPipe => libc::DT_FIFO,
        FileType::CharDevice => libc::DT_CHR,
        FileType::BlockDevice => libc::DT_BLK,
        FileType::Directory => libc::DT_DIR,
        FileType::RegularFile => libc::DT_REG,
        FileType::Symlink => libc::DT_LNK,
        FileType::Socket => libc::DT_SOCK,
    }
}
