//! Verifies the kernel's FUSE behaviour that the mount relies on, using a one-file file system.

use dfs_tests::kernel::{self, Mapping};
use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, MountOption, Notifier, OpenFlags, ReplyAttr, ReplyData,
    ReplyEntry, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use std::{
    ffi::OsStr,
    fs::{self, File, OpenOptions},
    io::Write,
    os::unix::fs::FileExt,
    path::PathBuf,
    process::Command,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};
use tempfile::TempDir;

const FILE: INodeNo = INodeNo(2);
/// Longer than any test, so that the kernel's cache never expires.
const TTL: Duration = Duration::from_secs(3600);

/// A request from the kernel.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Asked {
    Open { to_run: bool },
    Read,
    Write { offset: u64, from_cache: bool },
}

#[derive(Default)]
struct World {
    bytes: Vec<u8>,
    asked: Vec<Asked>,
    /// If set, an invalidation overtakes each reply with attributes.
    overtakes: Option<Notifier>,
}

#[derive(Clone, Default)]
struct OneFile(Arc<Mutex<World>>);

impl OneFile {
    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn attr(&self, inode: INodeNo) -> FileAttr {
        let (size, then) = (self.world().bytes.len() as u64, SystemTime::UNIX_EPOCH);
        FileAttr {
            ino: inode,
            size,
            blocks: size.div_ceil(512),
            atime: then,
            mtime: then,
            ctime: then,
            crtime: then,
            kind: match inode {
                FILE => FileType::RegularFile,
                _ => FileType::Directory,
            },
            perm: 0o755,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

impl Filesystem for OneFile {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name == "file" {
            true => reply.entry(&TTL, &self.attr(FILE), Generation(0)),
            false => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        if let Some(notifier) = &self.world().overtakes {
            notifier
                .inval_inode(inode, -1, 0)
                .expect("the kernel takes it");
        }
        reply.attr(&TTL, &self.attr(inode));
    }

    fn open(&self, _: &Request, _: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let to_run = flags.0 & 0x20 != 0;
        self.world().asked.push(Asked::Open { to_run });
        reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut world = self.world();
        world.asked.push(Asked::Read);
        let from = usize::try_from(offset).expect("a small file");
        let rest = world.bytes.get(from..).unwrap_or_default();
        reply.data(&rest[..rest.len().min(size as usize)]);
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        flags: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut world = self.world();
        let from_cache = flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        world.asked.push(Asked::Write { offset, from_cache });
        let from = usize::try_from(offset).expect("a small file");
        let len = world.bytes.len().max(from + data.len());
        world.bytes.resize(len, 0);
        world.bytes[from..from + data.len()].copy_from_slice(data);
        reply.written(u32::try_from(data.len()).expect("a request is small"));
    }
}

/// A mounted one-file file system.
struct Mounted {
    files: OneFile,
    session: Option<BackgroundSession>,
    folder: TempDir,
}

impl Mounted {
    fn of(bytes: &[u8]) -> Mounted {
        let files = OneFile::default();
        files.world().bytes = bytes.to_vec();
        let folder = TempDir::new().expect("the local file system works");
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("one-file".to_owned())];
        let session = fuser::spawn_mount(files.clone(), folder.path(), &config);
        Mounted {
            files,
            session: Some(session.expect("root may mount")),
            folder,
        }
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("file")
    }

    /// Returns the requests since the last call.
    fn asked(&self) -> Vec<Asked> {
        std::mem::take(&mut self.files.world().asked)
    }

    fn invalidate(&self) {
        let notifier = self.session.as_ref().expect("it is mounted").notifier();
        notifier
            .inval_inode(FILE, 0, 0)
            .expect("the kernel takes it");
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = kernel::detach(self.folder.path());
        let _ = self.session.take().map(BackgroundSession::join);
    }
}

mod as_root {
    use super::*;

    /// This ensures that writes through a mapping are flushed before a recall is acknowledged.
    #[test]
    fn invalidation_writes_back_dirty_mapped_pages_first() {
        let mounted = Mounted::of(&[1; 8192]);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(mounted.path());
        let mut mapping = Mapping::new(&file.expect("opens"), 8192).expect("is mapped");
        assert_eq!(mapping.read(4096, 1), [1]);
        mapping.write(4096, &[2]);
        mounted.asked();
        mounted.invalidate();
        let write = Asked::Write {
            offset: 4096,
            from_cache: true,
        };
        assert_eq!(mounted.asked(), [write]);
        mounted.files.world().bytes[4096] = 3;
        assert_eq!(mapping.read(4096, 1), [3], "it is asked for again");
        assert!(mounted.asked().contains(&Asked::Read));
    }

    /// This is why O_APPEND handles bypass the page cache and ignore the kernel's offset.
    #[test]
    fn an_append_uses_the_kernels_cached_size() {
        let mounted = Mounted::of(b"four");
        let mut file = OpenOptions::new()
            .append(true)
            .open(mounted.path())
            .expect("opens");
        mounted.files.world().bytes.extend(b" more by others");
        mounted.asked();
        file.write_all(b"mine").expect("is written");
        let write = Asked::Write {
            offset: 4,
            from_cache: false,
        };
        assert_eq!(mounted.asked(), [write]);
    }

    /// This is why the mount delays an invalidation until a reader has its attributes.
    #[test]
    fn the_kernel_discards_a_size_that_an_invalidation_overtakes() {
        let mounted = Mounted::of(b"four");
        let file = File::open(mounted.path()).expect("opens");
        mounted.files.world().bytes.extend(b" more");
        mounted.invalidate();
        let look = || {
            let size = file.metadata().expect("is there").len();
            (size, file.read_at(&mut [0; 100], 0).expect("reads"))
        };
        mounted.files.world().overtakes = mounted.session.as_ref().map(BackgroundSession::notifier);
        assert_eq!(look(), (9, 4));
        mounted.files.world().overtakes = None;
        assert_eq!(look(), (9, 9));
    }

    /// This lets the mount recognize a running program and refuse to truncate it.
    #[test]
    fn the_kernel_flags_an_open_for_execution() {
        let mounted = Mounted::of(&fs::read("/bin/true").expect("is there"));
        let ended = Command::new(mounted.path()).status().expect("it runs");
        assert!(ended.success());
        assert!(mounted.asked().contains(&Asked::Open { to_run: true }));
        drop(File::open(mounted.path()).expect("opens"));
        assert_eq!(mounted.asked(), [Asked::Open { to_run: false }]);
    }
}
