//! Contents: files opened, read, written and synced.

use super::shared::{Adapter, HeldFile, asked, done};
use crate::{
    answer, attr,
    forget::{Asks, BufferedWrite, Invalidator},
};
use bytes::Bytes;
use dfs_client::{Error, OpenFile, OpenHow, Opened, Seek, Waiting};
use dfs_proto::{change::Caller, error::FsError, extent::FileRange, id::InodeId, name::Name};
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyCreate, ReplyData,
    ReplyEmpty, ReplyLseek, ReplyOpen, ReplyWrite,
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use tokio::time::Instant;

/// A write(2) as the kernel asks for it.
pub(super) struct Write<'a> {
    pub(super) inode: INodeNo,
    pub(super) handle: FileHandle,
    pub(super) offset: u64,
    pub(super) data: &'a [u8],
    pub(super) kill_privileges: bool,
    /// The kernel writes back what was changed through a mapping.
    pub(super) from_cache: bool,
    pub(super) flags: OpenFlags,
}

/// A write that has yet to be answered.
struct Written {
    invalidator: Invalidator,
    inode: InodeId,
    /// How often the kernel had forgotten of the file when the write came; not known, if it had just
    /// then.
    pages_dropped: Option<u64>,
    offset: u64,
    len: u32,
    /// It goes past the kernel's pages, which stay as they are.
    passes: bool,
    /// The file, if the write goes past them and has them go: the kernel forgets what was in its place before it
    /// asks, and what was read since not always.
    replaces: Option<Arc<OpenFile>>,
    came: Instant,
    /// Where it goes through the kernel's pages.
    waiting: Option<Waiting>,
    buffered: Option<BufferedWrite>,
}

impl Written {
    /// Whether the kernel has the bytes, where they went: it puts them into its pages before it asks,
    /// and to the offset that it asks for. A page that it has forgotten since, and read again before
    /// the bytes were taken in, is without them.
    fn is_in_cache(&mut self, at: u64) -> bool {
        let range = FileRange::of(self.offset, u64::from(self.len));
        if self
            .buffered
            .take()
            .is_some_and(|write| !write.raced(range))
        {
            return at == self.offset;
        }
        let since = self.came.elapsed();
        if self
            .replaces
            .as_ref()
            .is_some_and(|file| file.is_paged(since))
        {
            return false;
        }
        let now = self.invalidator.pages_dropped(self.inode);
        !self.passes && at == self.offset && now.is_some() && now == self.pages_dropped
    }

    /// Has the kernel forget what it may have instead. A page that the write holds has nothing in it.
    async fn forget(&self, at: u64) {
        let len = u64::from(self.len);
        let mut range = FileRange::of(at, len);
        if at != self.offset {
            // It had another idea of where the file ends.
            range.start = range.start.min(self.offset);
            range.end = range.end.max(self.offset + len);
        }
        let may_hold = || self.waiting.as_ref().is_some_and(Waiting::may_hold);
        self.invalidator.written(self.inode, range, may_hold).await;
    }
}

impl HeldFile {
    /// The kernel asks for something of it: so it has taken in the answer to its open.
    fn note_use(&self, invalidator: &Invalidator) {
        if self.begins.load(Ordering::Relaxed) && self.begins.swap(false, Ordering::Relaxed) {
            invalidator.note_begun(self.file.inode());
        }
    }
}

/// The kernel opens a file in order to run it; it holds that handle for as long as the program runs.
const FMODE_EXEC: i32 = 0x20;

impl Adapter {
    /// Whether a program of this mount runs.
    fn runs(&self, program: InodeId) -> bool {
        let mut runs = false;
        self.files
            .each(|held| runs |= held.runs && held.file.inode() == program);
        runs
    }

    /// Opens a file.
    pub(super) fn open_file(
        &self,
        inode: INodeNo,
        flags: OpenFlags,
        kill_privileges: bool,
        reply: ReplyOpen,
    ) {
        let asked = asked("open", inode);
        let truncate = flags.0 & libc::O_TRUNC != 0;
        let how_opened = flags.0;
        let how = OpenHow {
            truncate,
            kill_privileges: truncate && kill_privileges,
        };
        let reads_only = flags.0 & libc::O_ACCMODE == libc::O_RDONLY;
        // Who opens it to write the kernel refuses itself, before it asks.
        if truncate && reads_only && self.runs(asked.inode) {
            return reply.error(Errno::ETXTBSY);
        }
        let runs = flags.0 & FMODE_EXEC != 0;
        let (synced, counted) = (is_synced(flags.0), self.counted.file(flags.0));
        let (dfs, files) = (self.dfs.clone(), self.files.clone());
        let invalidator = self.invalidator.clone();
        let work = async move {
            let opened = dfs.open(asked.inode, how).await?;
            let keeps = opens(&invalidator, &opened).await;
            Ok((opened, keeps))
        };
        self.answers
            .later(asked, reply, work, move |reply, (opened, keeps)| {
                let mut flags = FopenFlags::empty();
                flags.set(FopenFlags::FOPEN_KEEP_CACHE, keeps);
                let direct = goes_past_pages(how_opened);
                flags.set(FopenFlags::FOPEN_DIRECT_IO, direct);
                // Who has written nothing need not wait for anything at close, but a close unlocks.
                let may_be_locked = opened.file.may_be_locked();
                flags.set(FopenFlags::FOPEN_NOFLUSH, reads_only && !may_be_locked);
                let held = HeldFile {
                    file: opened.file,
                    synced,
                    direct,
                    counted,
                    runs,
                    flushes: !flags.contains(FopenFlags::FOPEN_NOFLUSH),
                    begins: AtomicBool::new(!keeps),
                };
                reply.opened(files.insert(held), flags);
            });
    }

    /// Creates and opens a file; without a name for O_TMPFILE.
    pub(super) fn create_file(
        &self,
        parent: INodeNo,
        name: Option<Name>,
        (mode, caller): (u32, Caller),
        flags: i32,
        reply: ReplyCreate,
    ) {
        let asked = asked("create", parent);
        let (mode, exclusive) = (attr::permissions(mode), flags & libc::O_EXCL != 0);
        let direct = goes_past_pages(flags);
        let (dfs, files, teller) = (self.dfs.clone(), self.files.clone(), self.teller.clone());
        // The kernel does not lock the directory for O_TMPFILE.
        let held = name
            .is_some()
            .then(|| self.invalidator.holds(vec![asked.inode]));
        let (synced, counted) = (is_synced(flags), self.counted.file(flags));
        let name_here = name.clone();
        let work = async move {
            let Some(name_here) = name_here else {
                return dfs.create_unnamed(asked.inode, mode, caller).await;
            };
            match dfs.create(asked.inode, &name_here, mode, caller).await {
                // It came into being since the kernel looked. ESTALE makes the kernel look again
                // and open it as any other file, with the checks that belong to that.
                Err(Error::Refused(FsError::Exists)) if !exclusive => {
                    Err(Error::Refused(FsError::Stale(asked.inode)))
                }
                created => created,
            }
        };
        self.answers
            .later(asked, reply, work, move |reply, (attr, file)| {
                let handle = files.insert(HeldFile {
                    file,
                    synced,
                    direct,
                    counted,
                    runs: false,
                    flushes: true,
                    begins: AtomicBool::new(false),
                });
                let mut flags = FopenFlags::FOPEN_KEEP_CACHE;
                flags.set(FopenFlags::FOPEN_DIRECT_IO, direct);
                let opened = (handle, flags);
                teller.created(reply, (asked.inode, name.as_ref()), attr, opened);
                drop(held);
            });
    }

    /// Reads: at once what is at hand.
    pub(super) fn read_file(
        &self,
        inode: INodeNo,
        (handle, flags, kept): (FileHandle, OpenFlags, bool),
        offset: u64,
        size: u32,
        reply: ReplyData,
    ) {
        let asked = asked("read", inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        held.note_use(&self.invalidator);
        let len = if kept { u64::from(size) } else { 0 };
        let asks = Asks::Pages(FileRange::of(offset, len));
        let looking = self.invalidator.looks(asked.inode, asks);
        let counted = self.counted.file(flags.0);
        let at_hand = match kept {
            true => held.file.try_read_kept(offset, size),
            false => held.file.try_read(offset, size),
        };
        match at_hand {
            Some(Ok(bytes)) => {
                // Before it is answered, so that who asks next sees when it was.
                if counted {
                    self.dfs.accessed(asked.inode);
                }
                reply.data(&bytes);
            }
            Some(Err(error)) => answer::refuse(asked, reply, &error),
            None => {
                let dfs = self.dfs.clone();
                let work = async move {
                    match kept {
                        true => held.file.read_kept(offset, size).await,
                        false => held.file.read(offset, size).await,
                    }
                };
                self.answers.later(asked, reply, work, move |reply, bytes| {
                    if counted {
                        dfs.accessed(asked.inode);
                    }
                    reply.data(&bytes);
                    drop(looking);
                });
            }
        }
    }

    /// The target of a symbolic link.
    pub(super) fn read_link(&self, inode: INodeNo, reply: ReplyData) {
        let asked = asked("readlink", inode);
        let (dfs, counted) = (self.dfs.clone(), self.counted.link());
        let work = async move {
            let target = dfs.readlink(asked.inode).await?;
            if counted {
                dfs.accessed(asked.inode);
            }
            Ok(target)
        };
        self.answers
            .later(asked, reply, work, |reply, target| reply.data(&target));
    }

    /// Writes: at once where there is room and nothing to be synced.
    pub(super) fn write_file(&self, write: &Write<'_>, reply: ReplyWrite) {
        let Write {
            inode,
            handle,
            offset,
            data,
            kill_privileges: kill,
            from_cache,
            flags,
        } = *write;
        let asked = asked("write", inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        held.note_use(&self.invalidator);
        if from_cache {
            let data = Bytes::copy_from_slice(data);
            let len = u32::try_from(data.len()).expect("a request is at most a few MiB");
            let work = async move { held.file.write_back(offset, &data, kill).await };
            let wrote = move |reply: ReplyWrite, ()| reply.written(len);
            return self.answers.later(asked, reply, work, wrote);
        }
        let sync = is_synced(flags.0);
        let len = u32::try_from(data.len()).expect("a request is at most a few MiB");
        let direct = held.direct || flags.0 & libc::O_DIRECT != 0;
        let mut written = Written {
            invalidator: self.invalidator.clone(),
            inode: asked.inode,
            pages_dropped: self.invalidator.pages_dropped(asked.inode),
            offset,
            len,
            passes: held.direct && !self.drops_pages,
            replaces: direct.then(|| held.file.clone()),
            came: Instant::now(),
            waiting: (!direct).then(|| held.file.waits(offset, len)),
            buffered: (!direct).then(|| self.invalidator.buffered_write(asked.inode)),
        };
        let wrote = move |reply: ReplyWrite, ()| reply.written(len);
        // The kernel does not ask for the size again before it appends: such writes go to the true end,
        // whatever offset it asks for. fcntl(2) may have changed that since the file was opened.
        let place = (flags.0 & libc::O_APPEND == 0).then_some(offset);
        if !sync {
            match held.file.try_write(place, data, kill) {
                Some(Ok(at)) if written.is_in_cache(at) => return wrote(reply, ()),
                Some(Ok(at)) => {
                    let work = async move {
                        written.forget(at).await;
                        Ok(())
                    };
                    return self.answers.later(asked, reply, work, wrote);
                }
                Some(Err(error)) => return answer::refuse(asked, reply, &error),
                None => {}
            }
        }
        let data = Bytes::copy_from_slice(data);
        let work = async move {
            let at = held.file.write(place, &data, kill).await?;
            if !written.is_in_cache(at) {
                written.forget(at).await;
            }
            match sync {
                true => held.file.fsync().await,
                false => Ok(()),
            }
        };
        self.answers.later(asked, reply, work, wrote);
    }

    /// Sends what was written, and then unlocks what the owner had locked, before a close returns.
    pub(super) fn flush_file(
        &self,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let asked = asked("flush", inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        held.file.note_close();
        if held.file.may_hold(owner.0) {
            let work = async move {
                let flushed = held.file.flush().await;
                let unlocked = held.file.closed_by(owner.0).await;
                flushed.and(unlocked)
            };
            return self.answers.later(asked, reply, work, done);
        }
        match held.file.try_flush() {
            Some(Ok(())) => reply.ok(),
            Some(Err(error)) => answer::refuse(asked, reply, &error),
            None => {
                let work = async move { held.file.flush().await };
                self.answers.later(asked, reply, work, done);
            }
        }
    }

    /// Where data or a hole begins.
    pub(super) fn seek(
        &self,
        inode: INodeNo,
        handle: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        let asked = asked("lseek", inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        let what = match whence {
            libc::SEEK_DATA => Seek::Data,
            libc::SEEK_HOLE => Seek::Hole,
            _ => return reply.error(Errno::EINVAL),
        };
        let Ok(offset) = u64::try_from(offset) else {
            return reply.error(Errno::ENXIO);
        };
        let work = async move { held.file.seek(offset, what).await };
        self.answers
            .later(asked, reply, work, |reply, found| match found {
                Some(at) => reply.offset(i64::try_from(at).unwrap_or(i64::MAX)),
                None => reply.error(Errno::ENXIO),
            });
    }
}

/// Has the kernel forget what is not so at an open; answers whether it keeps its pages then.
async fn opens(invalidator: &Invalidator, opened: &Opened) -> bool {
    let (inode, alone) = (opened.attr.inode, opened.file.is_alone());
    if opened.attrs_changed {
        invalidator.attributes(inode);
    } else if opened.keep_cache && (alone || !invalidator.is_opening(inode)) {
        return true;
    }
    // The kernel would forget its pages by itself, at a moment that is not known here, and somebody
    // else may be writing.
    if !alone && invalidator.pages_but_written(inode).await {
        return true;
    }
    invalidator.drops_pages(inode, opened.file.is_alone());
    false
}

/// Whether all that is written through a handle goes past the kernel's pages. What is appended does, because they
/// have their own idea of the end. And so does what is written with O_DIRECT: else, where a write that makes the file
/// longer fails, the kernel cuts the file where it last knew the end to be, and others may have written since.
fn goes_past_pages(flags: i32) -> bool {
    flags & (libc::O_APPEND | libc::O_DIRECT) != 0 && flags & libc::O_ACCMODE != libc::O_RDONLY
}

/// Whether writes are to be synced: O_SYNC has the bit of O_DSYNC.
fn is_synced(flags: i32) -> bool {
    flags & libc::O_DSYNC != 0
}
