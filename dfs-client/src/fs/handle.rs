//! [`OpenFile`], the public file handle: read, write, fallocate, flush, fsync and release.

use crate::{
    error::Error,
    file::{File, Put, Seek, Use, Waiting, core::Core, draft, table::Table},
    outbox::Observer,
    read::{HEAD_BYTES_MAX, Window},
    record::Fact,
};
use bytes::Bytes;
use dfs_host::journal::Recorded;
use dfs_proto::{
    attr::{Attr, SetAttr},
    change::RangeMode,
    error::FsError,
    extent::FileRange,
    id::InodeId,
};
use parking_lot::Mutex;
use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How long fallocate waits for its best-effort check of free space.
const SPACE_WAIT: Duration = Duration::from_millis(500);

/// Maximum bytes buffered in one step.
const PART_BYTES: usize = 1 << 20;

/// A handle of an open file, for reads, writes, close and fsync.
///
/// Every call enforces its own deadline and is not cancel-safe.
pub struct OpenFile {
    pub(crate) core: Arc<Core>,
    table: Arc<Table>,
    pub(crate) file: Arc<File>,
    window: Mutex<Window>,
    seen: Mutex<Seen>,
    losses: Mutex<Observer>,
    released: AtomicBool,
    /// Whether the handle counts among the runners of its file.
    pub(super) runs: AtomicBool,
    pub(crate) id: u64,
    record: Mutex<Recorded>,
    /// The handle's number in the lock table, assigned at its first lock.
    pub(crate) locks_as: OnceLock<u64>,
}

/// The counts of file errors that this handle need not report again. fsync counts separately,
/// because a child process may close an inherited descriptor and ignore the error.
#[derive(Debug, Clone, Copy)]
struct Seen {
    at_fsync: u64,
    at_all: u64,
}

impl fmt::Debug for OpenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OpenFile({})", self.file.inode)
    }
}

impl OpenFile {
    pub(crate) fn new(
        core: Arc<Core>,
        table: Arc<Table>,
        (file, seen): (Arc<File>, u64),
        id: u64,
    ) -> Arc<OpenFile> {
        Arc::new(OpenFile {
            losses: Mutex::new(Observer::opened_at(core.now())),
            window: core.window(),
            core,
            table,
            file,
            seen: Mutex::new(Seen {
                at_fsync: seen,
                at_all: seen,
            }),
            released: AtomicBool::new(false),
            runs: AtomicBool::new(false),
            locks_as: OnceLock::new(),
            id,
            record: Mutex::default(),
        })
    }

    /// Records the handle in the journal until its release. A successor gets it with this label.
    /// Returns its number, which no other handle has in any process of this client.
    pub fn record(&self, label: u32) -> u64 {
        let (number, is_unnamed) = (self.id, self.file.unnamed.load(Ordering::Relaxed));
        *self.record.lock() = self.file.journal.write(Fact::Handle {
            number,
            label,
            is_unnamed,
        });
        number
    }

    /// Has the journal record each later write to the file, also a large one, so that a crash loses none.
    pub fn record_writes(&self) {
        self.file.record_writes();
    }

    /// Notes that the current [`crate::Program`] has opened this handle to write, and whether it `reads` too.
    pub fn note_writer(&self, reads: bool) {
        self.file.note_writer(reads);
    }

    /// Returns the inode.
    pub fn inode(&self) -> InodeId {
        self.file.inode
    }

    /// As [`crate::Dfs::setattr`]; an error if the file was lost with its session.
    pub async fn setattr(&self, set: SetAttr) -> Result<Attr, Error> {
        self.file.check_lost()?;
        if set.atime.is_some() {
            self.core.attrs.accesses.forget(self.file.inode);
        }
        self.file.setattr(set).await
    }

    /// Whether the cache holder may have read pages that are replaced by a write that arrived
    /// `since` ago.
    pub fn is_paged(&self, since: Duration) -> bool {
        self.file.is_paged(since)
    }

    /// Whether the cache holder surely has none of the file's data.
    pub fn has_no_pages(&self) -> bool {
        self.file.has_no_pages()
    }

    /// Whether this is the client's only handle of the file.
    pub fn is_alone(&self) -> bool {
        self.file.is_alone()
    }

    /// Returns the cached attributes, with uncommitted writes applied.
    pub fn attr(&self) -> Attr {
        self.file.attr()
    }

    /// Reads up to `len` bytes at `offset` if they are in memory; short only at the end of the
    /// file. Never waits, so it can run on a FUSE thread.
    pub fn try_read(&self, offset: u64, len: u32) -> Option<Result<Bytes, Error>> {
        self.try_read_for(Use::Once, offset, len)
    }

    /// Like [`OpenFile::try_read`], for data that the cache holder will cache.
    pub fn try_read_kept(&self, offset: u64, len: u32) -> Option<Result<Bytes, Error>> {
        self.file.note_read(FileRange::of(offset, u64::from(len)));
        self.try_read_for(Use::Kept, offset, len)
    }

    fn try_read_for(&self, how: Use, offset: u64, len: u32) -> Option<Result<Bytes, Error>> {
        let range = FileRange::of(offset, u64::from(len));
        if let Err(lost) = self.file.check_lost().and_then(|()| self.check_lock()) {
            return Some(Err(lost));
        }
        let bytes = self.file.try_read(range, how)?;
        self.look_ahead(range);
        Some(Ok(bytes))
    }

    /// At most `len` bytes from `offset`; shorter only at the end of the file.
    pub async fn read(&self, offset: u64, len: u32) -> Result<Bytes, Error> {
        self.read_for(Use::Once, offset, len).await
    }

    /// Like [`OpenFile::read`], for data that the cache holder will cache.
    pub async fn read_kept(&self, offset: u64, len: u32) -> Result<Bytes, Error> {
        self.read_for(Use::Kept, offset, len).await
    }

    async fn read_for(&self, how: Use, offset: u64, len: u32) -> Result<Bytes, Error> {
        let range = FileRange::of(offset, u64::from(len));
        self.file.check_lost()?;
        let sequential = self.look_ahead(range);
        let read = self.file.read(range, how, sequential);
        let bytes = self.in_time("a read", read).await?;
        self.check_lock().map(|()| bytes)
    }

    /// lseek(2) with SEEK_DATA or SEEK_HOLE from `offset`. Returns `None` at or beyond the end, or
    /// if no data follows.
    pub async fn seek(&self, offset: u64, what: Seek) -> Result<Option<u64>, Error> {
        self.file.check_lost()?;
        self.in_time("a seek", self.file.seek(offset, what)).await
    }

    /// Runs `work`, which must be cancel-safe, under the operation timeout.
    async fn in_time<T>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let after = self.core.settings.operation_timeout;
        let done = tokio::time::timeout(after, work).await;
        done.unwrap_or_else(|_| {
            let waited_for = format!("inode {}: {what}", self.file.inode);
            Err(Error::TimedOut { waited_for, after })
        })
    }

    /// Starts read-ahead if access is sequential, and returns whether it is.
    fn look_ahead(&self, range: FileRange) -> bool {
        if range.start < HEAD_BYTES_MAX {
            // A reader of footers would not use the beginnings of the next files.
            self.table.read_upcoming(&self.core, &self.file);
        }
        let size = self.file.size();
        let reach = self.core.minions.fetched_at_once().unwrap_or(u64::MAX);
        let ahead = self.window.lock().read(range, size, reach);
        if let Some(range) = ahead.range {
            let units = self.file.units(range, ahead.is_stream);
            self.core.fetcher.read_ahead(units);
        }
        ahead.is_stream
    }

    /// Buffers `data` if that needs no wait. Without an offset, appends at the cluster-wide end of
    /// the file. Returns the offset written.
    pub fn try_write(
        &self,
        offset: Option<u64>,
        data: &[u8],
        kill_privileges: bool,
    ) -> Option<Result<u64, Error>> {
        self.try_put(offset, data, kill_privileges, Put::Write)
    }

    /// Zeroes a range without data, and extends the file over it, by buffering its last byte. A growing disk image
    /// thus needs no call to the master: the next commit carries the size, and each recovery treats it as a write.
    fn try_zero(&self, range: FileRange, kill_privileges: bool) -> Option<Result<(), Error>> {
        let last = range.end.checked_sub(1).filter(|_| !range.is_empty())?;
        let kind = Put::EndOfZeros(range.start);
        Some(
            self.try_put(Some(last), &[0], kill_privileges, kind)?
                .map(drop),
        )
    }

    fn try_put(
        &self,
        offset: Option<u64>,
        data: &[u8],
        kill_privileges: bool,
        kind: Put,
    ) -> Option<Result<u64, Error>> {
        let len = u32::try_from(data.len()).ok()?;
        let may = self.file.may_write()
            && !self.file.is_between_sessions()
            && !self.file.would_repeat_times();
        if !may || self.file.is_held_back(offset, len) || !self.core.try_room(len) {
            return None;
        }
        let Some(charge) = self.file.try_charge(len) else {
            self.core.give_back(u64::from(len));
            return None;
        };
        let put = self
            .file
            .put(offset, data, kill_privileges, kind, &mut Some(charge));
        put.transpose()
    }

    /// Registers a pending write to data that the cache holder may cache. Drop the guard before
    /// acknowledging the write.
    pub fn waits(&self, offset: u64, len: u32) -> Waiting {
        self.file.waits(FileRange::of(offset, u64::from(len)))
    }

    /// Like [`OpenFile::try_write`], for dirty pages of a mapping, which no write lease covers. The
    /// kernel may be waiting to invalidate them, so they wait for no other client. After a lapse they
    /// are late changes, like other writes.
    pub async fn write_back(
        &self,
        offset: u64,
        data: &[u8],
        kill_privileges: bool,
    ) -> Result<(), Error> {
        let (mut at, all) = (offset, FileRange::of(offset, data.len() as u64));
        let index = |at: u64| usize::try_from(at - offset).expect("inside the data");
        while at < all.end {
            let (part, next) = self
                .file
                .writable_part(FileRange::of(at, PART_BYTES as u64).overlap(all));
            let bytes = &data[index(part.start)..index(part.end)];
            if bytes.is_empty() || self.put_pages(at, bytes, kill_privileges).await? {
                at = next;
            }
        }
        Ok(())
    }

    /// Buffers at most [`PART_BYTES`] of pages. Returns `false` if the caller must try again.
    async fn put_pages(&self, at: u64, part: &[u8], kill_privileges: bool) -> Result<bool, Error> {
        let len = u32::try_from(part.len()).expect("at most 1 MiB");
        let mut charge = match self.core.master.backlog.is_interrupted() {
            true => None,
            false => self.file.charge_mapped(at, len).await?,
        };
        self.file.delivered().await?;
        // A recall must flush these pages anyway, so only memory limits them.
        let is_starved = self.file.lacks_minions(Some(at), len);
        let is_taken = !is_starved && self.core.try_room(len) || {
            self.core.pressed.notify_one();
            self.core.dirty.try_overdraw(len)
        };
        let room = async {
            self.file.admit(Some(at), len).await?;
            self.core.room(len).await
        };
        tokio::select! {
            biased;
            () = async {}, if is_taken => {}
            room = room => room?,
            // No room returns before the collection, which needs all pages.
            () = self.core.master.backlog.until(|backlog| backlog.is_interrupted()) => self.core.dirty.overdraw(len),
        }
        let put = self
            .file
            .put(Some(at), part, kill_privileges, Put::Pages, &mut charge)?;
        Ok(put.is_some())
    }

    /// Like [`OpenFile::try_write`], but waits for buffer space and the write lease.
    pub async fn write(
        &self,
        offset: Option<u64>,
        data: &[u8],
        kill_privileges: bool,
    ) -> Result<u64, Error> {
        self.write_unless(offset, data, kill_privileges, || false)
            .await
    }

    /// Like [`OpenFile::write`], but polls `gives_up` while it waits for space and has written nothing.
    pub async fn write_unless(
        &self,
        offset: Option<u64>,
        data: &[u8],
        kill_privileges: bool,
        gives_up: impl Fn() -> bool + Sync,
    ) -> Result<u64, Error> {
        self.write_as(offset, data, (kill_privileges, false), gives_up)
            .await
    }

    /// Like [`OpenFile::write_unless`]. If it `is_synced` (O_SYNC), the caller reports the error of the next
    /// [`OpenFile::fsync`] as that of this write. Bytes that a full disk refuses then need not wait for space.
    pub async fn write_as(
        &self,
        offset: Option<u64>,
        data: &[u8],
        (kill_privileges, is_synced): (bool, bool),
        gives_up: impl Fn() -> bool + Sync,
    ) -> Result<u64, Error> {
        if self.file.would_repeat_times() {
            // Errors are recorded on the file, and a timeout must not fail this write.
            let _ = Box::pin(self.in_time("a write", self.file.flush())).await;
        }
        let mut first = offset;
        // A bounded part at a time, so that the budget can be smaller than one write.
        for (number, part) in data.chunks(PART_BYTES).enumerate() {
            let place = offset.map(|offset| offset + (number * PART_BYTES) as u64);
            let gives_up = || number == 0 && gives_up();
            let wrote = self
                .file
                .write(place, part, (kill_privileges, is_synced), &gives_up)
                .await?;
            first = first.or(Some(wrote));
        }
        Ok(first.unwrap_or_default())
    }

    /// fallocate(2) without punching: checks free space, and extends the file over `range` unless
    /// `keep_size`. Reserves nothing, because every write takes new space.
    pub async fn allocate(
        &self,
        range: FileRange,
        keep_size: bool,
        kill_privileges: bool,
    ) -> Result<(), Error> {
        self.file.check_lost()?;
        (self.core.master.after_removals(|| self.check_room(range))).await?;
        if keep_size {
            return Ok(());
        }
        let added = FileRange {
            start: self.file.size(),
            end: range.end,
        };
        if let Some(done) = self.try_zero(added, kill_privileges) {
            return done;
        }
        let extend = RangeMode::Extend;
        self.file.fallocate(range, extend, kill_privileges).await
    }

    async fn check_room(&self, range: FileRange) -> Result<(), Error> {
        let space = self.core.master.statfs(self.inode(), SPACE_WAIT).await;
        // All stored data may already lie inside the range.
        let needed = range.len().saturating_sub(self.attr().stored);
        if let Some(Ok(space)) = space
            && needed > space.bytes_free
        {
            let free = space.bytes_free;
            if let Some((directory, limit)) = space.quota {
                return Err(FsError::QuotaOfBytes { directory, limit }.into());
            }
            let why = format!("{needed} bytes are asked for and {free} are free");
            return Err(FsError::NoSpace(why).into());
        }
        Ok(())
    }

    /// fallocate(2) with PUNCH_HOLE or ZERO_RANGE: turns `range` into a hole. If `extend`, the file
    /// grows to cover it.
    pub async fn punch(
        &self,
        range: FileRange,
        extend: bool,
        kill_privileges: bool,
    ) -> Result<(), Error> {
        self.file.check_lost()?;
        if extend && let Some(done) = self.try_zero(range, kill_privileges) {
            return done;
        }
        let mode = match extend {
            true => RangeMode::Zero,
            false => RangeMode::Punch,
        };
        self.file.fallocate(range, mode, kill_privileges).await
    }

    /// copy_file_range(2): copies up to `len` bytes from `source` at `from` to this file at `at`,
    /// by cloning where possible. Both must be in one file system. Returns the count; zero at the
    /// end of the source.
    pub async fn copy_from(
        &self,
        source: &OpenFile,
        (from, at, len): (u64, u64, u64),
        kill_privileges: bool,
    ) -> Result<u64, Error> {
        source.file.check_lost()?;
        self.file.check_lost()?;
        let range = (from, at, len);
        self.file
            .copy_from(&source.file, range, kill_privileges)
            .await
    }

    /// [`OpenFile::flush`], if there is nothing to send or the commit can be deferred.
    pub fn try_flush(&self) -> Option<Result<(), Error>> {
        self.file.defer_flush().then(|| self.check_at_close())
    }

    /// close(2): sends and commits all writes, so that other machines see them. Reports an earlier
    /// write-back error once per handle.
    pub async fn flush(&self) -> Result<(), Error> {
        draft::make_room(&self.core, self.file.inode).await?;
        if let Some(checked) = self.try_flush() {
            return checked;
        }
        let flushed = self.in_time("a flush", self.file.flush()).await;
        // The recorded error is more specific, and is reported only once.
        self.check_at_close()?;
        flushed
    }

    /// fsync(2) and fdatasync(2): makes all writes durable on every live replica and in the
    /// master's log. The two are equal, because a commit carries size and times.
    pub async fn fsync(&self) -> Result<(), Error> {
        let sync = async {
            let synced = self.file.fsync().await;
            let complete = self.core.report_losses(self.file.inode, &self.losses).await;
            synced.and(complete)
        };
        let synced = self.in_time("an fsync", sync).await;
        let mut seen = self.seen.lock();
        let checked = self.file.check(&mut seen.at_fsync);
        seen.at_all = seen.at_all.max(seen.at_fsync);
        checked.and(synced)
    }

    fn check_at_close(&self) -> Result<(), Error> {
        self.file.check(&mut self.seen.lock().at_all)
    }

    /// Fails from the end of the file's locks on. Its dirty pages are still collected after that.
    fn check_lock(&self) -> Result<(), Error> {
        match self.file.has_lost_lock() {
            true => Err(Error::HandleLost(self.file.inode)),
            false => Ok(()),
        }
    }

    pub(super) fn is_released(&self) -> bool {
        self.released.load(Ordering::Acquire)
    }

    /// Releases the handle, as dropping it does. Never waits: write-back continues. The close may
    /// reach the master some 30 s later, because a leased file is held for reopening.
    pub fn release(&self) {
        if self.released.swap(true, Ordering::AcqRel) {
            return;
        }
        if let Some(number) = self.locks_as.get() {
            self.file.unlock_with(*number);
        }
        if self.runs.load(Ordering::Relaxed) {
            self.file.runners.fetch_sub(1, Ordering::Relaxed);
        }
        self.window.lock().close();
        *self.record.lock() = Recorded::default();
        if self.file.let_go() {
            if self.file.is_unsent() {
                self.file.kick();
            }
            self.table.release(self.file.inode);
        }
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.release();
    }
}
