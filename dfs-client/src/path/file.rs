//! [`File`], an open file, and the ways to open it.

use super::{
    cluster::Remote,
    connection::Connection,
    metadata::Metadata,
    rights::{Rights, acl_of, give, set_rights},
    tree::{Directory, Inode, Update, check_regular, unless},
};
use crate::fs::{handle::OpenFile, open::OpenHow};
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
const NEW_MODE: u16 = 0o666;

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
    /// takes its permissions. A draft that is dropped leaves no trace.
    Replace,
    /// Like [`Mode::Replace`], but fails if the name exists at the open or at the close.
    New,
}

/// An open file. It stays the same file if its path changes.
///
/// Writes are buffered, and other clients see them at once. Only [`File::close`] and [`File::sync_all`] make
/// them durable, and report all failures.
pub struct File {
    handle: Arc<OpenFile>,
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
        write!(f, "File({}, {:?})", self.handle.inode(), self.mode)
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
        let handle = match mode {
            Mode::Read => parent.open_to_read(&name)?.file,
            Mode::Replace | Mode::New => {
                parent.check_change(&name)?;
                unless(ErrorKind::NotFound, parent.check_writable(&name))?;
                at.wait(
                    at.dfs
                        .create_unnamed(parent.inode, NEW_MODE, at.present_caller()),
                )?
                .1
            }
            _ => open_in_place(&parent, &name, mode)?,
        };
        let place = (mode != Mode::Read).then_some((parent, name));
        Ok(File {
            place,
            ..File::of(connection, handle, mode)
        })
    }

    pub(super) fn reopen(connection: &Arc<Connection>, inode: InodeId) -> Result<File> {
        let (root, at) = (&connection.root, &connection.root.session);
        let opened = at.wait(at.dfs.open_to_read(inode))?;
        root.require(User::READ, &opened.attr)?;
        Ok(File::of(connection, opened.file, Mode::Read))
    }

    fn of(connection: &Arc<Connection>, handle: Arc<OpenFile>, mode: Mode) -> File {
        File {
            handle,
            mode,
            position: 0,
            place: None,
            has_failed: AtomicBool::new(false),
            connection: connection.clone(),
        }
    }

    /// The present attributes.
    pub fn metadata(&self) -> Result<Metadata> {
        let at = &self.connection.root.session;
        at.wait(at.dfs.getattr(self.handle.inode())).map(Metadata)
    }

    /// The attributes, if they are known without a wait.
    pub fn try_metadata(&self) -> Option<Metadata> {
        self.connection
            .root
            .session
            .dfs
            .try_getattr(self.handle.inode())
            .map(Metadata)
    }

    /// The number of the inode.
    pub fn ino(&self) -> u64 {
        self.handle.inode().0
    }

    /// Reads up to `len` bytes at `offset`. The result may be shorter, and is empty at the end of the file.
    pub fn read_bytes_at(&self, len: usize, offset: u64) -> Result<Bytes> {
        self.check_readable()?;
        let (at, part) = (&self.connection.root.session, part(len, offset)?);
        at.wait(self.handle.read(offset, part))
    }

    /// Like [`File::read_bytes_at`], if that needs no wait.
    pub fn try_read_bytes_at(&self, len: usize, offset: u64) -> Option<Bytes> {
        self.check_readable().ok()?;
        let _entered = self.connection.root.session.threads.runtime.enter();
        self.handle.try_read(offset, part(len, offset).ok()?)?.ok()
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
        let place = self.write_place(offset)?;
        let at = &self.connection.root.session;
        let written = at.wait(async {
            let first = self.handle.write(place, bytes, at.user.uid != 0).await?;
            // Another appender waits only briefly for this one, whose buffer would then be a conflict.
            match place {
                None => self.handle.flush().await.map(|()| first),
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
        let written = self.handle.try_write(place, bytes, at.user.uid != 0)?;
        Some(
            self.note(written.map_err(Into::into))
                .map(|first| first + bytes.len() as u64),
        )
    }

    fn write_place(&self, offset: u64) -> Result<Option<u64>> {
        match self.mode {
            Mode::Read => Err(Errno::EBADF.into()),
            Mode::Append => Ok(None),
            _ => self.note(part(0, offset)).map(|_| Some(offset)),
        }
    }

    fn note<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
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
        self.note(at.wait(self.handle.setattr(set))).map(drop)
    }

    /// Makes all writes durable.
    pub fn sync_all(&self) -> Result<()> {
        self.note(self.connection.root.session.wait(self.handle.fsync()))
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
            let draft = parent.other(self.handle.inode(), Some(&self.handle));
            if self.mode == Mode::New {
                parent.link(&draft, name)?;
            } else {
                unless(ErrorKind::NotFound, inherit(&draft, parent, name))?;
                parent.link_over(&draft, name)?;
            }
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
            User::WRITE | (User::READ * u16::from(mode == Mode::Update)),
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
        let created = at.wait(
            at.dfs
                .create(parent.inode, name, NEW_MODE, at.present_caller()),
        );
        if let Some((_, handle)) = unless(ErrorKind::AlreadyExists, created)? {
            return Ok(handle);
        }
    }
}

/// Gives a draft the owner and the permissions of the file that it replaces, as far as the caller may.
fn inherit(draft: &Remote, parent: &Remote, name: &Name) -> Result<()> {
    let attr = parent.lookup(name)?;
    check_regular(attr.kind)?;
    parent.require(User::WRITE, &attr)?;
    let rights = Rights {
        mode: attr.mode & 0o777,
        acl: acl_of(&parent.other(attr.inode, None))?,
    };
    let new = give(draft, parent.stat_of(&attr))?;
    let mode = match new.gid == attr.gid {
        true => set_rights(draft, &rights)?,
        false => set_rights(draft, &rights.regrouped())?,
    };
    let mode = (draft.stat()?.mode != mode).then_some(mode);
    draft
        .update(&Update {
            mode,
            ..Update::default()
        })
        .map(drop)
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
        self.note(self.connection.root.session.wait(self.handle.flush()))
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
