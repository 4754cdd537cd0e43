//! [`File`], an open file, and the ways to open it.

use super::{
    cluster::{Remote, again_if_stale},
    connection::Connection,
    publish::{copy_content, publish},
    tree::{Directory, Metadata, check_regular, unless},
};
use crate::{
    file::SnapshotFile,
    fs::{handle::OpenFile, open::OpenHow},
};
use bytes::Bytes;
use dfs_proto::{attr::Attr, id::InodeId, name::Name, service::User};
use nix::errno::Errno;
use std::{
    fmt,
    io::{self, Error, ErrorKind, Result, SeekFrom},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The most bytes of one read or write. A read within such a part usually needs no copy.
const PART_BYTES: usize = 1 << 20;

/// The permissions of a new file, before the umask.
pub(super) const NEW_MODE: u16 = 0o666;

/// A way to open a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Mode {
    /// Reads a file that exists.
    Read,
    /// Reads and writes a file that exists.
    Update,
    /// Creates a file or empties it, and then writes it.
    Create,
    /// Writes at the end of a file, which it creates if needed. Other writers cannot split a write of up to 1 MiB.
    /// Each write waits for the cluster, so put small ones through a `BufWriter`.
    Append,
    /// Writes a draft, which gets its name at [`File::close`]. It then replaces any file with that name, and
    /// takes its owner, permissions and extended attributes. A file gets the draft's content instead if it has several
    /// names, or if the caller may not replace it with one of the same owner. A draft that is dropped leaves no trace.
    Replace,
    /// Like [`Mode::Replace`], but fails if the name exists at the open or at the close.
    New,
    /// Like [`Mode::Append`], and reads too.
    AppendAndRead,
}

/// A file of the present, or of a snapshot.
enum Handle {
    Present(Arc<OpenFile>),
    Snapshot(Box<SnapshotFile>),
}

/// An open file. It stays the same file if its path changes.
///
/// Writes are buffered, and other clients see them at once. Only [`File::close`] and [`File::sync_all`] make
/// them durable, and report all failures.
pub struct File {
    handle: Handle,
    mode: Mode,
    position: u64,
    /// The directory and the name of a file that is open for writing.
    place: Option<(Remote, Name)>,
    /// A draft with a failed write has a gap, so it must never get its name.
    has_failed: AtomicBool,
    /// The last field, so that the session outlives the handle.
    connection: Arc<Connection>,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({}, {:?})", self.ino(), self.mode)
    }
}

impl File {
    pub(super) fn open(
        connection: &Arc<Connection>,
        parent: Remote,
        name: Name,
        mode: Mode,
    ) -> Result<File> {
        let at = &connection.root.session;
        let present = unless(ErrorKind::NotFound, parent.lookup(&name))?;
        match &present {
            Some(_) if mode == Mode::New => return Err(Errno::EEXIST.into()),
            Some(attr) => check_regular(attr.kind)?,
            None => {}
        }
        if let (Some(past), Mode::Read) = (at.past.get(), mode) {
            let file = past.open(at, parent.inode, &name)?;
            return Ok(File::of(connection, Handle::Snapshot(file.into()), mode));
        }
        let handle = match mode {
            Mode::Read => parent.open_to_read(&name)?.file,
            Mode::Replace | Mode::New => {
                if unless(ErrorKind::NotFound, parent.check_writable(&name))?.is_none() {
                    parent.check_change(&name)?;
                }
                parent
                    .wait(
                        at.dfs
                            .create_unnamed(parent.inode, NEW_MODE, at.present_caller()),
                    )?
                    .1
            }
            _ => again_if_stale(|| open_in_place(&parent, &name, mode))?,
        };
        let place = (mode != Mode::Read).then_some((parent, name));
        Ok(File {
            place,
            ..File::of(connection, Handle::Present(handle), mode)
        })
    }

    pub(super) fn reopen(connection: &Arc<Connection>, inode: InodeId) -> Result<File> {
        let (root, at) = (&connection.root, &connection.root.session);
        let opened = at.wait(at.dfs.open_to_read(inode))?;
        root.require(User::READ, &opened.attr)?;
        Ok(File::of(
            connection,
            Handle::Present(opened.file),
            Mode::Read,
        ))
    }

    fn of(connection: &Arc<Connection>, handle: Handle, mode: Mode) -> File {
        File {
            handle,
            mode,
            position: 0,
            place: None,
            has_failed: AtomicBool::new(false),
            connection: connection.clone(),
        }
    }

    fn present(&self) -> Result<&Arc<OpenFile>> {
        match &self.handle {
            Handle::Present(file) => Ok(file),
            Handle::Snapshot(_) => Err(Errno::EROFS.into()),
        }
    }

    /// The present attributes, or those in the file's snapshot.
    pub fn metadata(&self) -> Result<Metadata> {
        let at = &self.connection.root.session;
        let ask = || at.wait(at.dfs.getattr(InodeId(self.ino()))).map(Metadata);
        self.try_metadata().map_or_else(ask, Ok)
    }

    /// The attributes, if they are known without a wait.
    pub fn try_metadata(&self) -> Option<Metadata> {
        let dfs = &self.connection.root.session.dfs;
        match &self.handle {
            Handle::Present(file) => dfs.try_getattr(file.inode()).map(Metadata),
            Handle::Snapshot(file) => Some(Metadata(file.attr().clone())),
        }
    }

    /// The number of the inode.
    pub fn ino(&self) -> u64 {
        match &self.handle {
            Handle::Present(file) => file.inode().0,
            Handle::Snapshot(file) => file.attr().inode.0,
        }
    }

    /// Reads up to `len` bytes at `offset`. The result may be shorter, and is empty at the end of the file.
    pub fn read_bytes_at(&self, len: usize, offset: u64) -> Result<Bytes> {
        self.check_readable()?;
        let (at, part) = (&self.connection.root.session, part(len, offset)?);
        match &self.handle {
            Handle::Present(file) => at.wait(file.read(offset, part)),
            Handle::Snapshot(file) => at.wait(file.read(offset, part)),
        }
    }

    /// Like [`File::read_bytes_at`], if that needs no wait.
    pub fn try_read_bytes_at(&self, len: usize, offset: u64) -> Option<Bytes> {
        self.check_readable().ok()?;
        let _entered = self.connection.root.session.threads.runtime.enter();
        self.present()
            .ok()?
            .try_read(offset, part(len, offset).ok()?)?
            .ok()
    }

    /// The caller of these modes may lack the permission to read.
    fn check_readable(&self) -> Result<()> {
        match self.mode {
            Mode::Append | Mode::Create => Err(Errno::EBADF.into()),
            _ => Ok(()),
        }
    }

    /// Writes all bytes at `offset`, or with [`Mode::Append`] at the end. Returns the offset after them.
    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> Result<u64> {
        let (place, file) = (self.write_place(offset)?, self.present()?);
        let at = &self.connection.root.session;
        let written = at.wait(async {
            let first = file.write(place, bytes, at.user.uid != 0).await?;
            // Another appender waits only briefly for this one, whose buffer would then be a conflict.
            match place {
                None => file.flush().await.map(|()| first),
                Some(_) => Ok(first),
            }
        });
        self.note(written).map(|first| first + bytes.len() as u64)
    }

    /// Like [`File::write_all_at`], if that needs no wait.
    pub fn try_write_all_at(&self, bytes: &[u8], offset: u64) -> Option<Result<u64>> {
        let place = self
            .write_place(offset)
            .ok()
            .filter(|place| place.is_some() && (1..=PART_BYTES).contains(&bytes.len()))?;
        let at = &self.connection.root.session;
        let _entered = at.threads.runtime.enter();
        let written = self
            .present()
            .ok()?
            .try_write(place, bytes, at.user.uid != 0)?;
        Some(
            self.note(written.map_err(Into::into))
                .map(|first| first + bytes.len() as u64),
        )
    }

    fn write_place(&self, offset: u64) -> Result<Option<u64>> {
        match self.mode {
            Mode::Read => Err(Errno::EBADF.into()),
            Mode::Append | Mode::AppendAndRead => Ok(None),
            _ => self.note(part(0, offset)).map(|_| Some(offset)),
        }
    }

    fn note<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
    }

    /// Notes a gap that only a binding knows, such as the rest of an interrupted write.
    #[doc(hidden)]
    pub fn note_gap(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Cuts the file, or extends it with zeros.
    pub fn set_len(&self, size: u64) -> Result<()> {
        let at = &self.connection.root.session;
        self.write_place(size)?;
        let set = dfs_proto::attr::SetAttr {
            size: Some(size),
            kill_privileges: at.user.uid != 0,
            ..Default::default()
        };
        self.note(at.wait(self.present()?.setattr(set))).map(drop)
    }

    /// Gives an empty file the content of `source`, while `check` passes. Returns its size.
    pub(super) fn fill(&self, source: &File, check: impl Fn() -> Result<()>) -> Result<u64> {
        let at = &self.connection.root.session;
        self.note(copy_content(at, source.present()?, self.present()?, check))
    }

    /// Gives a draft the permission bits of `source`.
    pub(super) fn take_mode_of(&self, source: &File) -> Result<()> {
        let set = dfs_proto::attr::SetAttr {
            mode: Some(source.present()?.attr().mode & 0o777),
            ..Default::default()
        };
        let at = &self.connection.root.session;
        self.note(at.wait(self.present()?.setattr(set))).map(drop)
    }

    /// The work of [`io::Write::flush`], for a binding that shares the file among threads.
    #[doc(hidden)]
    pub fn send_writes(&self) -> Result<()> {
        let at = &self.connection.root.session;
        self.present()
            .map_or(Ok(()), |file| self.note(at.wait(file.flush())))
    }

    /// Makes all writes durable.
    pub fn sync_all(&self) -> Result<()> {
        let at = &self.connection.root.session;
        self.present()
            .map_or(Ok(()), |file| self.note(at.wait(file.fsync())))
    }

    /// Makes the file and its name durable, and closes it. A draft gets its name in between.
    pub fn close(self) -> Result<()> {
        self.commit()
    }

    /// The work of [`File::close`], for a binding that shares the file among threads. Call it once.
    #[doc(hidden)]
    pub fn commit(&self) -> Result<()> {
        let at = &self.connection.root.session;
        let Some((parent, name)) = &self.place else {
            return Ok(());
        };
        // Its sync then reports no earlier loss, which would be that of another file.
        let directory = at.dfs.open_directory(parent.inode);
        self.sync_all()?;
        if matches!(self.mode, Mode::Replace | Mode::New) {
            if self.has_failed.load(Ordering::Relaxed) {
                return Err(Error::other(
                    "an earlier write has failed, so the file was discarded",
                ));
            }
            publish(self.present()?, (parent, name), self.mode == Mode::New)?;
        }
        at.wait(at.dfs.sync_directory(&directory))
    }
}

/// The bytes of a read up to the next multiple of [`PART_BYTES`].
fn part(len: usize, offset: u64) -> Result<u32> {
    let start = isize::try_from(offset)
        .map_err(|_| Errno::EINVAL)?
        .unsigned_abs();
    Ok(u32::try_from(len.min(PART_BYTES - start % PART_BYTES)).expect("at most one part"))
}

/// Opens a file for writes. Each retry follows another client's creation or removal of the name.
fn open_in_place(parent: &Remote, name: &Name, mode: Mode) -> Result<Arc<OpenFile>> {
    let at = &parent.session;
    let how = OpenHow {
        truncate: mode == Mode::Create,
        kill_privileges: at.user.uid != 0,
    };
    let open = |attr: Attr| {
        check_regular(attr.kind)?;
        parent.require(
            User::WRITE
                | (User::READ * u16::from(matches!(mode, Mode::Update | Mode::AppendAndRead))),
            &attr,
        )?;
        at.wait(at.dfs.check_writable(attr.inode))?;
        at.wait(at.dfs.open(attr.inode, how))
    };
    loop {
        match unless(ErrorKind::NotFound, parent.lookup(name).and_then(open))? {
            Some(opened) => return Ok(opened.file),
            None if mode == Mode::Update => return Err(Errno::ENOENT.into()),
            None => parent.check_change(name)?,
        }
        let created = parent.wait(
            at.dfs
                .create(parent.inode, name, NEW_MODE, at.present_caller()),
        );
        if let Some((_, handle)) = unless(ErrorKind::AlreadyExists, created)? {
            return Ok(handle);
        }
    }
}

impl io::Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let bytes = self.read_bytes_at(buffer.len(), self.position)?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }
}

impl io::Write for File {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let part = &bytes[..bytes.len().min(PART_BYTES)];
        if !part.is_empty() {
            self.position = self.write_all_at(part, self.position)?;
        }
        Ok(part.len())
    }

    fn flush(&mut self) -> Result<()> {
        self.send_writes()
    }
}

impl io::Seek for File {
    fn seek(&mut self, to: SeekFrom) -> Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(step) => self.position.checked_add_signed(step),
            SeekFrom::End(step) => self.metadata()?.len().checked_add_signed(step),
        };
        self.position = position.ok_or(Errno::EINVAL)?;
        Ok(self.position)
    }
}
