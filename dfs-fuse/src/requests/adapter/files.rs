//! File data requests: open, create, read, write, flush and lseek, with page cache coherence.

use super::{
    attrs::clear_set_group,
    ends,
    requester::{FMODE_EXEC, Need, Requester},
    shared::{Adapter, HeldFile, asked, done},
    winner,
};
use crate::{
    caches::{Asks, BufferedWrite, Invalidator},
    metrics::Verb,
    requests::{attr, caller, retries},
};
use bytes::Bytes;
use dfs_client::{Dfs, Error, Naming, OpenFile, OpenHow, Opened, Seek, Waiting};
use dfs_proto::{change::Caller, error::FsError, extent::FileRange, id::InodeId, name::Name};
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyCreate, ReplyData,
    ReplyEmpty, ReplyLseek, ReplyOpen, ReplyWrite, Request,
};
use futures::future::OptionFuture;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use tokio::time::Instant;

/// The arguments of a FUSE write request.
pub(super) struct Write<'a> {
    pub(super) inode: INodeNo,
    pub(super) handle: FileHandle,
    pub(super) offset: u64,
    pub(super) data: &'a [u8],
    pub(super) kill_privileges: bool,
    /// Whether this is writeback of pages dirtied through mmap.
    pub(super) from_cache: bool,
    pub(super) flags: OpenFlags,
}

/// A write that awaits its reply.
struct Written {
    invalidator: Invalidator,
    inode: InodeId,
    /// The file's page invalidation count on arrival; `None` if an invalidation may have been
    /// running.
    pages_dropped: Option<u64>,
    offset: u64,
    len: u32,
    /// Whether the write bypasses the page cache without invalidating it.
    bypasses: bool,
    /// The file, for a direct write. The kernel invalidates the range before it sends the request,
    /// but may retain pages that were read after that.
    replaces: Option<Arc<OpenFile>>,
    arrived: Instant,
    /// Set for a write through the page cache.
    waiting: Option<Waiting>,
    buffered: Option<BufferedWrite>,
}

impl Written {
    /// Whether the page cache is consistent with this write, which landed at `at`.
    ///
    /// The kernel copies the data into its pages, at the requested offset, before it sends the
    /// request. A page lacks the data if it was invalidated and refilled before the mount accepted
    /// the write.
    fn is_in_cache(&mut self, at: u64) -> bool {
        let range = FileRange::of(self.offset, u64::from(self.len));
        self.invalidator.note_end(self.inode, range.end);
        let is_padded = self.invalidator.exposes_padding(self.inode, range.end);
        if self
            .buffered
            .take()
            .is_some_and(|write| !write.raced(range))
        {
            return at == self.offset && !is_padded;
        }
        let (since, direct) = (self.arrived.elapsed(), self.replaces.as_ref());
        if !is_padded && direct.is_some_and(|file| file.has_no_pages()) {
            if at != self.offset {
                self.invalidator.attributes(self.inode);
            }
            return true;
        }
        if is_padded || direct.is_some_and(|file| file.is_paged(since)) {
            return false;
        }
        let now = self.invalidator.pages_dropped(self.inode);
        !self.bypasses && at == self.offset && now.is_some() && now == self.pages_dropped
    }

    /// Invalidates pages that may lack the written data, or have that of a failed write. A page that
    /// the write locks has no valid data.
    async fn correct(&self, landed: Result<u64, Error>) -> Result<(), Error> {
        let (at, len) = (
            *landed.as_ref().unwrap_or(&self.offset),
            u64::from(self.len),
        );
        let mut range = FileRange::of(at, len);
        if at != self.offset {
            // The kernel appended at a stale file size.
            range.start = range.start.min(self.offset);
            range.end = range.end.max(self.offset + len);
        }
        let may_hold = || self.waiting.as_ref().is_some_and(Waiting::may_hold);
        self.invalidator.written(self.inode, range, may_hold).await;
        Box::pin(
            self.invalidator
                .drop_padding(self.inode, self.offset + len, may_hold),
        )
        .await;
        landed.map(drop)
    }
}

impl HeldFile {
    /// Records a request on this handle, which proves that the kernel has processed the open reply.
    fn note_use(&self, invalidator: &Invalidator) {
        if self.begins.load(Ordering::Relaxed) && self.begins.swap(false, Ordering::Relaxed) {
            invalidator.note_begun(self.file.inode());
        }
    }
}

impl Adapter {
    /// Whether `program` is being executed from this mount.
    fn runs(&self, program: InodeId) -> bool {
        let mut runs = false;
        self.files
            .each(|held| runs |= held.runs && held.file.inode() == program);
        runs
    }

    /// Opens a file.
    pub(super) fn open_file(
        &self,
        request: &Request,
        inode: INodeNo,
        flags: OpenFlags,
        kill_privileges: bool,
        reply: ReplyOpen,
    ) {
        if self.past.has(inode) {
            return self.past.open_file(inode, flags, reply);
        }
        let asked = asked(Verb::Open, inode);
        let (how_opened, truncate) = (flags.0, flags.0 & libc::O_TRUNC != 0);
        let how = OpenHow {
            truncate,
            kill_privileges: truncate && kill_privileges,
        };
        let reads_only = flags.0 & libc::O_ACCMODE == libc::O_RDONLY;
        // The kernel itself rejects a writable open of a running program, but not this case.
        if truncate && reads_only && self.runs(asked.inode) {
            return reply.error(Errno::ETXTBSY);
        }
        let writes = truncate || !reads_only;
        if writes {
            self.note_writer(request);
        }
        let runs = flags.0 & FMODE_EXEC != 0;
        let (synced, counted) = (is_synced(flags.0), self.counted.file(flags.0));
        let (dfs, files) = (self.dfs.clone(), self.files.clone());
        let (invalidator, squash) = (self.invalidator.clone(), self.squash());
        let outsider = how.kill_privileges.then(|| self.outsider(request, inode));
        let may_bypass = !writes && !runs && self.drops_pages;
        let sync = ends::before_open(&dfs, flags);
        let work = async move {
            OptionFuture::from(sync).await.transpose()?;
            if !reads_only {
                dfs.check_writable(asked.inode).await?;
            }
            squash.check(asked.inode, Need::Open(how_opened)).await?;
            clear_set_group(outsider.flatten()).await?;
            let opened = open(&dfs, asked.inode, writes.then_some(how)).await?;
            let keeps = revalidate_on_open(&invalidator, &opened).await;
            // No request announces a read from the page cache.
            let reads = counted && how_opened & libc::O_ACCMODE != libc::O_WRONLY;
            if reads && keeps && !truncate && dfs.accessed(asked.inode) {
                invalidator.attributes(asked.inode);
            }
            // A direct read uses neither pages nor the kernel's size, so it cannot meet padding.
            // With O_DIRECT alone, it would take a background slot.
            let is_direct = how_opened & libc::O_DIRECT != 0;
            let grows = || invalidator.appenders().of(asked.inode) > Some(0);
            let bypasses = may_bypass && (is_direct || dfs.may_shrink(&opened.attr) || grows());
            Ok((opened, keeps, bypasses, invalidator))
        };
        self.answers.later(asked, reply, work, move |reply, found| {
            let (opened, keeps, bypasses, invalidator) = found;
            let mut flags = FopenFlags::empty();
            flags.set(FopenFlags::FOPEN_KEEP_CACHE, keeps);
            flags.set(FopenFlags::FOPEN_DIRECT_IO, bypasses);
            let direct = bypasses || bypasses_page_cache(how_opened);
            flags |= direct_flags(how_opened);
            // A read-only handle needs no FLUSH, unless its close may have to release locks.
            let may_be_locked = opened.file.may_be_locked();
            flags.set(FopenFlags::FOPEN_NOFLUSH, reads_only && !may_be_locked);
            let held = HeldFile {
                file: opened.file,
                synced,
                direct,
                counted,
                runs,
                writes,
                updates: is_updated(how_opened),
                flushes: !flags.contains(FopenFlags::FOPEN_NOFLUSH),
                begins: AtomicBool::new(!keeps),
                opener: retries::thread(),
                has_no_turn: false.into(),
                has_joined: false.into(),
                truncations: opened.attr.truncations.into(),
            };
            record_appends(&held.file, how_opened);
            reply.opened(files.hold(held, &invalidator), flags);
        });
    }

    /// Creates and opens a file; without a name for O_TMPFILE.
    pub(super) fn create_file(
        &self,
        request: &Request,
        parent: INodeNo,
        name: Option<Name>,
        (mode, caller): (u32, Caller),
        flags: i32,
        reply: ReplyCreate,
    ) {
        let asked = asked(Verb::Create, parent);
        let (mode, exclusive) = (attr::permissions(mode), flags & libc::O_EXCL != 0);
        let direct = bypasses_page_cache(flags);
        let (dfs, files, replier) = (self.dfs.clone(), self.files.clone(), self.replier.clone());
        let (synced, counted) = (is_synced(flags), self.counted.file(flags));
        let (name_here, invalidator) = (name.clone(), self.invalidator.clone());
        let (requester, squash) = (Requester::of(request), self.squash());
        let attempt = self.attempt(asked, Naming::of(asked.inode, name.as_ref()));
        let is_last = attempt.is_last;
        let work = async move {
            squash.check(asked.inode, Need::Create).await?;
            let user = (requester, caller.uid, &squash);
            let Some(name) = name_here else {
                return Ok((dfs.create_unnamed(asked.inode, mode, caller).await?, true));
            };
            loop {
                match dfs
                    .create_as((asked.inode, &name), mode, caller, exclusive)
                    .await
                {
                    Err(Error::Refused(FsError::Exists)) if !exclusive => {}
                    created => return Ok((created?, true)),
                }
                if !is_last {
                    return Err(winner::LOOK_AGAIN.into());
                }
                if let Some(opened) =
                    Box::pin(winner::open(&dfs, (asked.inode, &name), user, flags)).await?
                {
                    let keeps = Box::pin(revalidate_on_open(&invalidator, &opened)).await;
                    return Ok(((opened.attr, opened.file), keeps));
                }
            }
        };
        self.change_later(attempt, reply, work, move |reply, ((attr, file), keeps)| {
            record_appends(&file, flags);
            let held = HeldFile {
                file,
                synced,
                direct,
                counted,
                runs: false,
                writes: true,
                updates: is_updated(flags),
                flushes: true,
                begins: AtomicBool::new(!keeps),
                opener: retries::thread(),
                has_no_turn: false.into(),
                has_joined: false.into(),
                truncations: attr.truncations.into(),
            };
            let mut opened = (files.hold(held, &replier.invalidator), direct_flags(flags));
            opened.1.set(FopenFlags::FOPEN_KEEP_CACHE, keeps);
            replier.created(reply, (asked.inode, name.as_ref()), attr, opened);
        });
    }

    /// Reads a range, inline if it is cached.
    pub(super) fn read_file(
        &self,
        inode: INodeNo,
        (handle, flags, fills_pages): (FileHandle, OpenFlags, bool),
        offset: u64,
        size: u32,
        reply: ReplyData,
    ) {
        if self.past.holds(handle) {
            return self
                .past
                .read_file((handle, fills_pages), offset, size, reply);
        }
        let asked = asked(Verb::Read, inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        held.note_use(&self.invalidator);
        let len = if fills_pages { u64::from(size) } else { 0 };
        let asks = Asks::Pages(FileRange::of(offset, len));
        let looking = self.invalidator.looks(asked.inode, asks);
        let counted = self.counted.file(flags.0);
        let cached = match fills_pages {
            true => held.file.try_read_kept(offset, size),
            false => held.file.try_read(offset, size),
        };
        match cached {
            Some(Ok(bytes))
                if !fills_pages
                    || !held.may_expose_padding(&self.dfs, size, &bytes)
                        && held.try_pad((&self.replier, &looking), (offset, size), &bytes) =>
            {
                // Update atime before the reply, so that the next stat sees it.
                if counted {
                    self.dfs.accessed(asked.inode);
                }
                self.answers.metrics.data_hit(asked, bytes.len() as u64);
                reply.data(&bytes);
            }
            Some(Err(error)) => self.answers.refuse(asked, reply, &error),
            _ => {
                let (dfs, metrics) = (self.dfs.clone(), self.answers.metrics.clone());
                let (replier, follower) = (self.replier.clone(), self.follower.clone());
                let work = async move {
                    let bytes = match fills_pages {
                        true => {
                            held.fill((&replier, &follower, &looking), offset, size)
                                .await?
                        }
                        false => Some(held.file.read(offset, size).await?),
                    };
                    Ok((bytes, looking))
                };
                self.answers
                    .later(asked, reply, work, move |reply, (bytes, _looking)| {
                        let Some(bytes) = bytes else {
                            return reply.error(Errno::EINTR);
                        };
                        if counted {
                            dfs.accessed(asked.inode);
                        }
                        metrics.read(asked, bytes.len() as u64);
                        reply.data(&bytes);
                    });
            }
        }
    }

    /// Replies with the target of a symbolic link.
    pub(super) fn read_link(&self, inode: INodeNo, reply: ReplyData) {
        if self.past.has(inode) {
            let invalidator = self.invalidator.clone();
            return self
                .past
                .read_link(inode, reply, move || invalidator.pages(InodeId(inode.0)));
        }
        let asked = asked(Verb::Readlink, inode);
        let (dfs, counted) = (self.dfs.clone(), self.counted.link());
        let known = self.answers.retries.target(asked.inode);
        let work = async move {
            let target = match known {
                Some(target) => target,
                None => dfs.readlink(asked.inode).await?,
            };
            if counted {
                dfs.accessed(asked.inode);
            }
            Ok(target)
        };
        self.answers
            .later(asked, reply, work, |reply, target| reply.data(&target));
    }

    /// Writes a range, inline if the write buffer has space and no sync is needed.
    pub(super) fn write_file(&self, request: &Request, write: &Write<'_>, reply: ReplyWrite) {
        let (offset, data, flags) = (write.offset, write.data, write.flags);
        let kill = write.kill_privileges;
        let asked = asked(Verb::Write, write.inode);
        let Some(held) = self.files.get(write.handle) else {
            return reply.error(Errno::EBADF);
        };
        held.note_use(&self.invalidator);
        let len = u32::try_from(data.len()).expect("a request is at most a few MiB");
        let metrics = self.answers.metrics.clone();
        let wrote = move |reply: ReplyWrite, ()| {
            metrics.written(asked, u64::from(len));
            reply.written(len);
        };
        if write.from_cache {
            caller::enter(None);
            let data = Bytes::copy_from_slice(data);
            let work = async move { held.file.write_back(offset, &data, kill).await };
            return self.answers.later(asked, reply, work, wrote);
        }
        let sync = is_synced(flags.0);
        let direct = held.direct || flags.0 & libc::O_DIRECT != 0;
        if !direct {
            // A direct write may be asynchronous.
            self.note_call(request);
        }
        let mut written = Written {
            invalidator: self.invalidator.clone(),
            inode: asked.inode,
            pages_dropped: self.invalidator.pages_dropped(asked.inode),
            offset,
            len,
            bypasses: held.direct && !self.drops_pages,
            replaces: direct.then(|| held.file.clone()),
            arrived: Instant::now(),
            waiting: (!direct).then(|| held.file.waits(offset, len)),
            buffered: (!direct).then(|| self.invalidator.buffered_write(asked.inode)),
        };
        // The kernel does not refresh the size before an append, so ignore its offset and use the
        // true end. Use the request's flags, because fcntl(2) can change O_APPEND after the open.
        let place = (flags.0 & libc::O_APPEND == 0).then_some(offset);
        // The kernel sends no setattr before a direct write.
        let outsider = (kill && direct).then(|| self.outsider(request, write.inode));
        let outsider = outsider.flatten();
        let may_be_inline = !sync && outsider.is_none() && !self.answers.departures.delays(asked);
        let tried = may_be_inline.then(|| held.file.try_write(place, data, kill));
        match tried.flatten() {
            Some(Ok(at)) if written.is_in_cache(at) => {
                self.answers.metrics.data_hit(asked, u64::from(len));
                return reply.written(len);
            }
            Some(outcome) => {
                let work = async move { written.correct(outcome).await };
                return self.answers.later(asked, reply, work, wrote);
            }
            None => {}
        }
        let (data, thread) = (Bytes::copy_from_slice(data), caller::thread_of(request));
        let work = async move {
            clear_set_group(outsider).await?;
            let gives_up = || caller::is_asked_to_end(thread);
            match held
                .file
                .write_as(place, &data, (kill, sync), gives_up)
                .await
            {
                Ok(at) if written.is_in_cache(at) => {}
                outcome => written.correct(outcome).await?,
            }
            match sync {
                true => held.file.fsync().await,
                false => Ok(()),
            }
        };
        self.answers.later(asked, reply, work, wrote);
    }

    /// Flushes dirty data and then releases the owner's locks, before close(2) returns.
    pub(super) fn flush_file(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        if self.past.holds(handle) {
            return reply.ok();
        }
        let asked = asked(Verb::Flush, inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        held.file.note_close();
        if held.writes {
            self.note_writer(request);
        }
        if held.file.may_hold(owner.0) {
            let work = async move {
                let flushed = held.file.flush().await;
                let unlocked = held.file.closed_by(owner.0).await;
                flushed.and(unlocked)
            };
            return self.answers.later(asked, reply, work, done);
        }
        match held.file.try_flush() {
            Some(Ok(())) => {
                self.answers.metrics.hit(asked);
                reply.ok();
            }
            Some(Err(error)) => self.answers.refuse(asked, reply, &error),
            None => {
                let work = async move { held.file.flush().await };
                self.answers.later(asked, reply, work, done);
            }
        }
    }

    /// Handles SEEK_DATA and SEEK_HOLE.
    pub(super) fn seek(
        &self,
        inode: INodeNo,
        handle: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        let asked = asked(Verb::Lseek, inode);
        let (held, past) = (self.files.get(handle), self.past.clone());
        if held.is_none() && !past.holds(handle) {
            return reply.error(Errno::EBADF);
        }
        let what = match whence {
            libc::SEEK_DATA => Seek::Data,
            libc::SEEK_HOLE => Seek::Hole,
            _ => return reply.error(Errno::EINVAL),
        };
        let Ok(offset) = u64::try_from(offset) else {
            return reply.error(Errno::ENXIO);
        };
        let work = async move {
            match held {
                Some(held) => held.file.seek(offset, what).await,
                None => past.seek(handle, offset, what).await,
            }
        };
        self.answers
            .later(asked, reply, work, |reply, found| match found {
                Some(at) => reply.offset(i64::try_from(at).unwrap_or(i64::MAX)),
                None => reply.error(Errno::ENXIO),
            });
    }
}

/// Opens a file for writing, or else only for reading.
async fn open(dfs: &Dfs, inode: InodeId, writing: Option<OpenHow>) -> Result<Opened, Error> {
    let Some(how) = writing else {
        return dfs.open_to_read(inode).await;
    };
    dfs.check_not_running(inode).await?;
    dfs.open(inode, how).await
}

/// Invalidates stale kernel caches on open. Returns whether to set `FOPEN_KEEP_CACHE`.
async fn revalidate_on_open(invalidator: &Invalidator, opened: &Opened) -> bool {
    let (inode, alone) = (opened.attr.inode, opened.file.is_alone());
    if opened.attr.size == 0 && !alone {
        invalidator.follow_sizes().await;
    }
    if opened.attrs_changed {
        invalidator.attributes(inode);
    } else if opened.keep_cache && (alone || !invalidator.is_opening(inode)) {
        return true;
    }
    // Left to itself, the kernel drops the pages at an unknown time, which can race with a write
    // through another handle.
    if !alone && invalidator.pages_but_written(inode).await {
        return true;
    }
    invalidator.drops_pages(inode, opened.file.is_alone());
    false
}

/// Whether all writes through a handle must bypass the page cache.
///
/// Appends must, because the kernel's file size may be stale. O_DIRECT writes must too. Otherwise
/// the kernel truncates to its stale size after a failed extending write, destroying other mounts'
/// data.
fn bypasses_page_cache(flags: i32) -> bool {
    flags & (libc::O_APPEND | libc::O_DIRECT) != 0 && flags & libc::O_ACCMODE != libc::O_RDONLY
}

/// The flags of a handle that may bypass the page cache. The kernel still serialises appends, writes
/// that extend the file, and all writes while a handle uses the page cache.
fn direct_flags(flags: i32) -> FopenFlags {
    match (bypasses_page_cache(flags), flags & libc::O_APPEND) {
        (false, _) => FopenFlags::empty(),
        (true, 0) => FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES,
        (true, _) => FopenFlags::FOPEN_DIRECT_IO,
    }
}

fn is_updated(flags: i32) -> bool {
    flags & libc::O_ACCMODE == libc::O_RDWR
}

/// A service never reopens its log, so a crash must not break that handle.
fn record_appends(file: &OpenFile, flags: i32) {
    if flags & libc::O_APPEND != 0 {
        file.record_writes();
    }
}

/// Whether writes must be synced. O_SYNC includes the O_DSYNC bit.
fn is_synced(flags: i32) -> bool {
    flags & libc::O_DSYNC != 0
}
