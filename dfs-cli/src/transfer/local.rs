//! The directories of this machine. Each call names one entry of an open directory, so no symbolic link
//! can lead a walk elsewhere.

use super::tree::{Directory, Draft, Source, Stat, Update, draft_name, for_other_group, unless};
use bytes::Bytes;
use dfs_proto::{
    attr::{AclKind, FileKind, MODE_MASK},
    name::Name,
    time::{NANOS_PER_SECOND, Timestamp},
};
use rustix::{
    fs::{self, Access, AtFlags, FileType, Mode, OFlags, SeekFrom, Timespec, Timestamps},
    io::Errno,
};
use std::{
    fs::File,
    io::{Error, ErrorKind, Read, Result},
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, fchown},
    },
    path::Path,
    sync::Arc,
};

/// The longest extended attribute (XATTR_SIZE_MAX).
const ATTRIBUTE_BYTES_MAX: usize = 1 << 16;

/// A local directory.
pub(super) struct Local {
    /// Opened with O_PATH, because the caller may lack the permission to read it.
    handle: File,
    /// Whether all changes are synced.
    is_durable: bool,
}

impl Local {
    /// Opens a directory through any symbolic links.
    pub(super) fn at(path: &Path, is_durable: bool) -> Result<Arc<dyn Directory>> {
        let handle = fs::open(path, OFlags::PATH | OFlags::DIRECTORY, Mode::empty())?.into();
        Ok(Arc::new(Local { handle, is_durable }))
    }

    fn open_entry(&self, name: &[u8], flags: OFlags, mode: u16) -> Result<File> {
        Ok(fs::openat(&self.handle, name, flags | OFlags::NOFOLLOW, mode_of(mode))?.into())
    }

    fn readable(&self) -> Result<File> {
        self.open_entry(b".", OFlags::RDONLY, 0)
    }

    fn sync(&self) -> Result<()> {
        match self.is_durable {
            true => self.readable()?.sync_all(),
            false => Ok(()),
        }
    }
}

impl Directory for Local {
    fn stat(&self) -> Result<Stat> {
        stat_of(&self.handle)
    }

    fn update(&self, update: &Update) -> Result<()> {
        apply(&self.readable()?, update, self.is_durable)
    }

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

    fn acl(&self, name: &Name) -> Result<Bytes> {
        let file = self.open_entry(name.as_bytes(), OFlags::PATH, 0)?;
        let mut list = vec![0; ATTRIBUTE_BYTES_MAX];
        match fs::getxattr(path_of(&file), AclKind::Access.name(), &mut list[..]) {
            Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(Bytes::new()),
            len => Ok(Bytes::copy_from_slice(&list[..len?])),
        }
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
        let handle = self.open_entry(name.as_bytes(), OFlags::PATH | OFlags::DIRECTORY, 0)?;
        Ok(Arc::new(Local { handle, ..*self }))
    }

    fn open(&self, name: &Name) -> Result<Box<dyn Source>> {
        let file = self.open_entry(name.as_bytes(), OFlags::RDONLY, 0)?;
        let stat = stat_of(&file)?;
        Ok(Box::new(Input { file, stat }))
    }

    fn read_link(&self, name: &Name) -> Result<Bytes> {
        let target = fs::readlinkat(&self.handle, name.as_bytes(), Vec::new())?;
        Ok(target.into_bytes().into())
    }

    fn make_directory(&self, name: &Name, mode: u16) -> Result<()> {
        Ok(fs::mkdirat(&self.handle, name.as_bytes(), mode_of(mode))?)
    }

    fn make_link(&self, name: &Name, target: &Bytes, times: [Timestamp; 2]) -> Result<()> {
        let (name, times) = (name.as_bytes(), times_of(times));
        fs::symlinkat(&target[..], &self.handle, name)?;
        fs::utimensat(&self.handle, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        self.sync()
    }

    fn draft(&self, mode: u16, _: bool) -> Result<Box<dyn Draft + '_>> {
        let mut name = None;
        let unnamed = self.open_entry(b".", OFlags::WRONLY | OFlags::TMPFILE, mode);
        // NFS and FAT have no unnamed files. Any other cause recurs.
        let file = unnamed.or_else(|_| {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
            self.open_entry(name.insert(draft_name()).as_bytes(), flags, mode)
        })?;
        let parent = self;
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
pub(super) fn stream(file: File) -> Result<Box<dyn Source>> {
    let stat = Stat {
        kind: FileKind::Fifo,
        mode: 0o666,
        size: 0,
        ..stat_of(&file)?
    };
    Ok(Box::new(Input { file, stat }))
}

/// The file's position is always the offset of the next read.
struct Input {
    file: File,
    stat: Stat,
}

impl Source for Input {
    fn stat(&self) -> Stat {
        self.stat
    }

    fn size(&self) -> Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        let start = match fs::seek(&self.file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => return Ok(None),
            Err(Errno::INVAL) => return Ok(Some(offset..u64::MAX)),
            start => start?,
        };
        let end = fs::seek(&self.file, SeekFrom::Hole(start))?;
        fs::seek(&self.file, SeekFrom::Start(start))?;
        Ok(Some(start..end))
    }

    fn read(&mut self, offset: u64, len: u32) -> Result<Bytes> {
        let left = u32::try_from(self.stat.size.saturating_sub(offset)).unwrap_or(len);
        let mut bytes = Vec::with_capacity(left.min(len) as usize);
        (&self.file).take(len.into()).read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }
}

struct Output<'a> {
    parent: &'a Local,
    file: File,
    /// The temporary name, if the file has one.
    name: Option<Name>,
}

impl Output<'_> {
    fn link(&self, name: &Name) -> Result<()> {
        let (path, parent) = (path_of(&self.file), &self.parent.handle);
        Ok(fs::linkat(
            fs::CWD,
            path,
            parent,
            name.as_bytes(),
            AtFlags::SYMLINK_FOLLOW,
        )?)
    }
}

impl Draft for Output<'_> {
    fn stat(&self) -> Result<Stat> {
        stat_of(&self.file)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn complete(&self, update: &Update, replaces: bool) -> Result<()> {
        apply(&self.file, update, replaces || self.parent.is_durable)?;
        // A network file system reports a failed write at a close.
        Ok(nix::unistd::close(self.file.try_clone()?)?)
    }

    fn publish(&mut self, name: &Name) -> Result<()> {
        if self.name.is_none() && unless(ErrorKind::AlreadyExists, self.link(name))?.is_none() {
            let temporary = self.name.insert(draft_name()).clone();
            self.link(&temporary)?;
        }
        match &self.name {
            Some(temporary) => self.parent.rename(temporary, name)?,
            None => drop(unless(ErrorKind::PermissionDenied, self.parent.sync())?),
        }
        self.name = None;
        apply(&self.file, &Update::default(), self.parent.is_durable)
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

fn apply(file: &File, update: &Update, syncs: bool) -> Result<()> {
    if let Some(size) = update.size {
        file.set_len(size)?;
    }
    let mut mode = update.mode;
    if update.uid.or(update.gid).is_some() {
        match fchown(file, update.uid, update.gid) {
            // The root of a container may lack this right, or these ids.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EPERM | libc::EINVAL)) => {
                mode = mode.map(for_other_group)
            }
            changed => changed?,
        }
    }
    match (update.acl.as_deref(), AclKind::Access.name()) {
        (None, _) => {}
        (Some([]), name) => match fs::fremovexattr(file, name) {
            Err(Errno::NODATA | Errno::OPNOTSUPP) => {}
            removed => removed?,
        },
        (Some(list), name) => fs::fsetxattr(file, name, list, fs::XattrFlags::empty())?,
    }
    if let Some(mode) = mode {
        fs::fchmod(file, mode_of(mode))?;
    }
    if let Some(times) = update.times {
        fs::futimens(file, &times_of(times))?;
    }
    if syncs { file.sync_all() } else { Ok(()) }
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
        inode: found.ino(),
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
