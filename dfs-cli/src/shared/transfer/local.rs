//! The directories of this machine. Each call names one entry of an open directory, so no symbolic link
//! can lead a walk elsewhere.

use bytes::Bytes;
use dfs_client::tree::{Directory, Draft, Inode, Source, Stat, Update, draft_name, unless};
use dfs_proto::{
    attr::{FileKind, MODE_MASK},
    change::Make,
    name::Name,
    time::{NANOS_PER_SECOND, Timestamp},
};
use rustix::{
    fs::{
        self, Access, AtFlags, FileType, Gid, Mode, OFlags, SeekFrom, Timespec, Timestamps, Uid,
        XattrFlags,
    },
    io::Errno,
};
use std::{
    any::Any,
    fs::File,
    io::{Error, ErrorKind, Read, Result},
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt},
    },
    path::Path,
    sync::Arc,
};

/// The longest extended attribute, and the longest list of names (XATTR_SIZE_MAX, XATTR_LIST_MAX).
const ATTRIBUTE_BYTES_MAX: usize = 1 << 16;
/// The first buffer for one. Each file is asked for its ACL, and few have any.
const ATTRIBUTE_BYTES_USUAL: usize = 256;

/// A local inode.
pub(super) struct Local {
    /// It has O_PATH for a special file, and where the caller may not read.
    handle: File,
    /// Whether all changes are synced.
    is_durable: bool,
}

impl Local {
    /// Opens a directory through any symbolic links.
    pub(super) fn at(path: &Path, is_durable: bool) -> Result<Arc<dyn Directory>> {
        let handle = open_directory(|flags| Ok(fs::open(path, flags, Mode::empty())?.into()))?;
        Ok(Arc::new(Local { handle, is_durable }))
    }

    fn open_entry(&self, name: &[u8], flags: OFlags, mode: u16) -> Result<File> {
        Ok(fs::openat(&self.handle, name, flags | OFlags::NOFOLLOW, mode_of(mode))?.into())
    }

    fn readable(&self) -> Result<File> {
        self.open_entry(b".", OFlags::RDONLY, 0)
    }

    /// Makes a call with the descriptor. One with O_PATH allows the call only through its path in /proc.
    fn call<T>(&self, call: impl Fn(Via<'_>) -> rustix::io::Result<T>) -> rustix::io::Result<T> {
        match call(Via::Descriptor(&self.handle)) {
            Err(Errno::BADF) => call(Via::Path(&path_of(&self.handle))),
            result => result,
        }
    }

    /// Reads an extended attribute or the list of names. `None` means that there is none.
    fn read(
        &self,
        call: impl Fn(Via<'_>, &mut [u8]) -> rustix::io::Result<usize>,
    ) -> Result<Option<Bytes>> {
        let read_into = |size| {
            self.call(|via| {
                let mut bytes = vec![0; size];
                let len = call(via, &mut bytes)?;
                Ok(Bytes::copy_from_slice(&bytes[..len]))
            })
        };
        let read = match read_into(ATTRIBUTE_BYTES_USUAL) {
            Err(Errno::RANGE) => read_into(ATTRIBUTE_BYTES_MAX),
            read => read,
        };
        match read {
            Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
            read => Ok(Some(read?)),
        }
    }
}

/// The way in which a call names an inode.
#[derive(Clone, Copy)]
enum Via<'a> {
    Descriptor(&'a File),
    Path(&'a str),
}

/// Opens a directory for reading, or else with O_PATH.
fn open_directory(open: impl Fn(OFlags) -> Result<File>) -> Result<File> {
    let readable = unless(
        ErrorKind::PermissionDenied,
        open(OFlags::RDONLY | OFlags::DIRECTORY),
    )?;
    readable.map_or_else(|| open(OFlags::PATH | OFlags::DIRECTORY), Ok)
}

impl Inode for Local {
    fn stat(&self) -> Result<Stat> {
        stat_of(&self.handle)
    }

    fn update(&self, update: &Update) -> Result<Stat> {
        if let Some(size) = update.size {
            self.handle.set_len(size)?;
        }
        if update.uid.or(update.gid).is_some() {
            let (uid, gid) = (update.uid.map(Uid::from_raw), update.gid.map(Gid::from_raw));
            fs::chownat(&self.handle, "", uid, gid, AtFlags::EMPTY_PATH)?;
        }
        if let Some(mode) = update.mode.map(mode_of) {
            self.call(|via| match via {
                Via::Descriptor(file) => fs::fchmod(file, mode),
                Via::Path(path) => fs::chmod(path, mode),
            })?;
        }
        if let Some(times) = &update.times.map(times_of) {
            self.call(|via| match via {
                Via::Descriptor(file) => fs::futimens(file, times),
                Via::Path(path) => fs::utimensat(fs::CWD, path, times, AtFlags::empty()),
            })?;
        }
        self.stat()
    }

    fn xattr_names(&self) -> Result<Vec<Bytes>> {
        let list = self.read(|via, bytes| match via {
            Via::Descriptor(file) => fs::flistxattr(file, bytes),
            Via::Path(path) => fs::listxattr(path, bytes),
        })?;
        let list = list.unwrap_or_default();
        let names = list
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty());
        Ok(names.map(Bytes::copy_from_slice).collect())
    }

    fn xattr(&self, name: &[u8]) -> Result<Option<Bytes>> {
        self.read(|via, bytes| match via {
            Via::Descriptor(file) => fs::fgetxattr(file, name, bytes),
            Via::Path(path) => fs::getxattr(path, name, bytes),
        })
    }

    fn set_xattr(&self, name: &[u8], value: Option<&Bytes>) -> Result<()> {
        let set = self.call(|via| match (via, value) {
            (Via::Descriptor(file), Some(value)) => {
                fs::fsetxattr(file, name, value, XattrFlags::empty())
            }
            (Via::Path(path), Some(value)) => fs::setxattr(path, name, value, XattrFlags::empty()),
            (Via::Descriptor(file), None) => fs::fremovexattr(file, name),
            (Via::Path(path), None) => fs::removexattr(path, name),
        });
        match set {
            Err(Errno::NODATA | Errno::OPNOTSUPP) if value.is_none() => Ok(()),
            set => Ok(set?),
        }
    }
}

impl Directory for Local {
    fn list(&self) -> Result<Vec<(Name, FileKind)>> {
        let mut entries = Vec::new();
        for entry in fs::Dir::new(self.readable()?)? {
            let entry = entry?;
            let name = match entry.file_name().to_bytes() {
                b"." | b".." => continue,
                name => Name::new(name).map_err(Error::other)?,
            };
            let kind = match entry.file_type() {
                FileType::Unknown => self.find(&name)?.kind,
                known => kind_of(known),
            };
            entries.push((name, kind));
        }
        Ok(entries)
    }

    fn find(&self, name: &Name) -> Result<Stat> {
        stat_of(&self.open_entry(name.as_bytes(), OFlags::PATH, 0)?)
    }

    fn inode(&self, name: &Name) -> Result<Box<dyn Inode>> {
        let handle = self.open_entry(name.as_bytes(), OFlags::PATH, 0)?;
        Ok(Box::new(Local { handle, ..*self }))
    }

    fn check_writable(&self, name: &Name) -> Result<()> {
        Ok(fs::accessat(
            &self.handle,
            name.as_bytes(),
            Access::WRITE_OK,
            AtFlags::empty(),
        )?)
    }

    fn enter(&self, name: &Name) -> Result<Arc<dyn Directory>> {
        let handle = open_directory(|flags| self.open_entry(name.as_bytes(), flags, 0))?;
        Ok(Arc::new(Local { handle, ..*self }))
    }

    fn open(&self, name: &Name) -> Result<Box<dyn Source>> {
        let handle = self.open_entry(name.as_bytes(), OFlags::RDONLY, 0)?;
        let (stat, file) = (stat_of(&handle)?, Local { handle, ..*self });
        Ok(Box::new(Input { file, stat }))
    }

    fn read_link(&self, name: &Name) -> Result<Bytes> {
        let target = fs::readlinkat(&self.handle, name.as_bytes(), Vec::new())?;
        Ok(target.into_bytes().into())
    }

    fn make(&self, name: &Name, what: &Make, mode: u16) -> Result<()> {
        let (name, mode) = (name.as_bytes(), mode_of(mode));
        let (kind, rdev) = match what {
            Make::Directory => return Ok(fs::mkdirat(&self.handle, name, mode)?),
            Make::Symlink(target) => return Ok(fs::symlinkat(&target[..], &self.handle, name)?),
            Make::File { .. } => (FileType::RegularFile, 0),
            Make::Fifo => (FileType::Fifo, 0),
            Make::Socket => (FileType::Socket, 0),
            Make::CharDevice(rdev) => (FileType::CharacterDevice, *rdev),
            Make::BlockDevice(rdev) => (FileType::BlockDevice, *rdev),
        };
        Ok(fs::mknodat(&self.handle, name, kind, mode, rdev.into())?)
    }

    fn link(&self, inode: &dyn Inode, name: &Name) -> Result<()> {
        let file = (inode as &dyn Any)
            .downcast_ref::<Local>()
            .ok_or(Errno::XDEV)?;
        let (path, flags) = (path_of(&file.handle), AtFlags::SYMLINK_FOLLOW);
        Ok(fs::linkat(
            fs::CWD,
            path,
            &self.handle,
            name.as_bytes(),
            flags,
        )?)
    }

    fn sync(&self) -> Result<()> {
        match self.is_durable.then(|| fs::fsync(&self.handle)) {
            Some(Err(Errno::BADF)) => self.readable()?.sync_all(),
            synced => Ok(synced.unwrap_or(Ok(()))?),
        }
    }

    fn draft(&self, mode: u16, _: bool) -> Result<Box<dyn Draft + '_>> {
        let mut name = None;
        let unnamed = self.open_entry(b".", OFlags::WRONLY | OFlags::TMPFILE, mode);
        // NFS and FAT have no unnamed files. Any other cause recurs.
        let handle = unnamed.or_else(|_| {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
            self.open_entry(name.insert(draft_name()).as_bytes(), flags, mode)
        })?;
        let (parent, file) = (self, Local { handle, ..*self });
        Ok(Box::new(Output { parent, file, name }))
    }

    fn rename(&self, from: &Name, to: &Name) -> Result<()> {
        fs::renameat(&self.handle, from.as_bytes(), &self.handle, to.as_bytes())?;
        // In a directory that the caller may not read, `publish` syncs the file instead.
        unless(ErrorKind::PermissionDenied, self.sync()).map(drop)
    }

    fn remove(&self, name: &Name, kind: FileKind) -> Result<()> {
        let flags = match kind {
            FileKind::Directory => AtFlags::REMOVEDIR,
            _ => AtFlags::empty(),
        };
        Ok(fs::unlinkat(&self.handle, name.as_bytes(), flags)?)
    }
}

/// A source that is read from its present position, and lends its copy no attributes.
pub(super) fn stream(handle: File) -> Result<Box<dyn Source>> {
    let file = Local {
        handle,
        is_durable: false,
    };
    let stat = Stat {
        kind: FileKind::Fifo,
        mode: 0o666,
        size: 0,
        ..file.stat()?
    };
    Ok(Box::new(Input { file, stat }))
}

/// The file's position is always the offset of the next read.
struct Input {
    file: Local,
    stat: Stat,
}

impl Source for Input {
    fn stat(&self) -> Stat {
        self.stat
    }

    fn inode(&self) -> &dyn Inode {
        &self.file
    }

    fn size(&self) -> Result<u64> {
        Ok(self.file.handle.metadata()?.len())
    }

    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        let start = match fs::seek(&self.file.handle, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => return Ok(None),
            Err(Errno::INVAL) => return Ok(Some(offset..u64::MAX)),
            start => start?,
        };
        let end = fs::seek(&self.file.handle, SeekFrom::Hole(start))?;
        fs::seek(&self.file.handle, SeekFrom::Start(start))?;
        Ok(Some(start..end))
    }

    fn read(&mut self, offset: u64, len: u32) -> Result<Bytes> {
        let left = u32::try_from(self.stat.size.saturating_sub(offset)).unwrap_or(len);
        let mut bytes = Vec::with_capacity(left.min(len) as usize);
        (&self.file.handle)
            .take(len.into())
            .read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }
}

struct Output<'a> {
    parent: &'a Local,
    file: Local,
    /// The temporary name, if the file has one.
    name: Option<Name>,
}

impl Draft for Output<'_> {
    fn inode(&self) -> &dyn Inode {
        &self.file
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.file.handle.write_all_at(bytes, offset)
    }

    fn complete(&self, settle: &dyn Fn() -> Result<()>, replaces: bool) -> Result<()> {
        settle()?;
        if replaces || self.parent.is_durable {
            self.file.handle.sync_all()?;
        }
        // A network file system reports a failed write at a close.
        Ok(nix::unistd::close(self.file.handle.try_clone()?)?)
    }

    fn publish(&mut self, name: &Name) -> Result<()> {
        let link = |name: &Name| self.parent.link(&self.file, name);
        if self.name.is_none() && unless(ErrorKind::AlreadyExists, link(name))?.is_none() {
            link(self.name.insert(draft_name()))?;
        }
        match &self.name {
            Some(temporary) => self.parent.rename(temporary, name)?,
            None => drop(unless(ErrorKind::PermissionDenied, self.parent.sync())?),
        }
        self.name = None;
        self.file.sync()
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // The copy has failed already.
            let _ = self.parent.remove(name, FileKind::File);
        }
    }
}

fn path_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn mode_of(mode: u16) -> Mode {
    Mode::from_raw_mode(mode.into())
}

fn times_of(times: [Timestamp; 2]) -> Timestamps {
    let [last_access, last_modification] = times.map(|time| Timespec {
        tv_sec: time.seconds,
        tv_nsec: time.nanos.into(),
    });
    Timestamps {
        last_access,
        last_modification,
    }
}

fn kind_of(kind: FileType) -> FileKind {
    match kind {
        FileType::RegularFile => FileKind::File,
        FileType::Directory => FileKind::Directory,
        FileType::Symlink => FileKind::Symlink,
        FileType::Fifo | FileType::Unknown => FileKind::Fifo,
        FileType::Socket => FileKind::Socket,
        FileType::CharacterDevice => FileKind::CharDevice,
        FileType::BlockDevice => FileKind::BlockDevice,
    }
}

fn stat_of(file: &File) -> Result<Stat> {
    let found = file.metadata()?;
    let time = |seconds: i64, nanos: i64| {
        Timestamp::from_nanos(
            i128::from(seconds) * i128::from(NANOS_PER_SECOND) + i128::from(nanos),
        )
    };
    Ok(Stat {
        device: found.dev(),
        inode: found.ino(),
        links: found.nlink(),
        // Linux has device numbers of 32 bits.
        rdev: u32::try_from(found.rdev()).map_err(Error::other)?,
        kind: kind_of(FileType::from_raw_mode(found.mode())),
        mode: u16::try_from(found.mode() & u32::from(MODE_MASK)).expect("twelve bits"),
        uid: found.uid(),
        gid: found.gid(),
        size: found.len(),
        stored: found.len().min(found.blocks().saturating_mul(512)),
        times: [
            time(found.atime(), found.atime_nsec()),
            time(found.mtime(), found.mtime_nsec()),
        ],
    })
}
