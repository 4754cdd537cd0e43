//! File I/O within one data directory, behind traits that tests can replace.
//!
//! [`Disk`] covers everything that the minion's store and the master's log need from a file system.
//! It has two implementations:
//!
//! - [`RealDisk`] uses the kernel's files below one directory.
//! - `SimulatedDisk` lives in memory and injects lost and torn writes, I/O errors, ENOSPC and bit
//!   rot. It needs the feature `simulation`.
//!
//! All calls block, so the daemons make them on dedicated threads. Names are relative to the
//! directory and may include one folder (`blocks/000000000000002a`).

mod device;
#[cfg(test)]
mod disk_tests;
mod real;
#[cfg(any(test, fuzzing, feature = "simulation"))]
mod simulated;
mod syscalls;

use std::{error::Error, fs::File, io, sync::Arc};

pub(crate) use device::Btrfs;
pub use real::RealDisk;
pub(crate) use real::read_cached_at;
#[cfg(any(test, fuzzing, feature = "simulation"))]
pub use simulated::{Crash, Fault, SimulatedDisk};
pub(crate) use syscalls::{SharedWords, reserve};
pub use syscalls::{
    open_fuse_inode, page_bytes, peer_groups, receive_file, redirect, send_file, sync_mount,
    write_with_fault,
};

/// Space of a disk's underlying file system, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    /// The capacity.
    pub total: u64,
    /// The space available to this process.
    pub free: u64,
}

/// The files of one data directory.
pub trait Disk: Send + Sync + 'static {
    /// Creates an empty file, or fails with `AlreadyExists`. The name is durable only after
    /// [`Disk::sync_folder`].
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file read-only and without read-ahead, for another process. Only a real disk can.
    fn open_to_lend(&self, _name: &str) -> io::Result<File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Atomically renames a file within its folder, replacing the target. Durable only after
    /// [`Disk::sync_folder`].
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Durable only after [`Disk::sync_folder`].
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Creates a folder if it is missing, and makes its name durable.
    fn create_folder(&self, name: &str) -> io::Result<()>;

    /// Names of the files in a folder (`""` for the directory itself), without the folder, sorted.
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;

    /// Like [`Disk::list`], for a large folder. Calls `progress` as the names arrive.
    fn list_slowly(&self, folder: &str, _progress: &dyn Fn()) -> io::Result<Vec<String>> {
        self.list(folder)
    }

    /// Makes creations, renames and removals in a folder (`""` for the directory itself) durable.
    fn sync_folder(&self, folder: &str) -> io::Result<()>;

    /// Free and total space.
    fn space(&self) -> io::Result<DiskSpace>;

    /// Identifies the underlying file system among those of all running machines. Does not block.
    fn volume(&self) -> Option<u64> {
        None
    }

    /// Whether the kernel calls the device a spinning disk.
    fn is_rotational(&self) -> bool {
        false
    }

    /// Asks that overwrites of a file, or of a folder's future files, need no free space. Returns
    /// `false` if they are known to need it all the same.
    fn overwrite_in_place(&self, _name: &str) -> bool {
        true
    }

    /// Detaches all open files from the file system, so that it can be unmounted. Every later call
    /// fails, also on those files. Does not block.
    fn release(&self) {}
}

/// Removes a file if it exists. Durable only after [`Disk::sync_folder`].
pub fn remove_if_there(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(absent) if absent.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The file that exists while a disk is tried or measured.
pub const PROBE: &str = "probe";

/// Writes, syncs and removes [`PROBE`]. Blocks while the disk hangs.
pub fn try_write(disk: &dyn Disk) -> io::Result<()> {
    remove_if_there(disk, PROBE)?;
    let file = disk.create(PROBE)?;
    let written = file.write_at(&[&[0]], 0).and_then(|()| file.sync());
    disk.remove(PROBE).and(written)
}

/// Creates or replaces a file atomically and durably. The caller must have exclusive use of the
/// temporary name `new`.
pub fn replace(disk: &dyn Disk, name: &str, new: &str, parts: &[&[u8]]) -> io::Result<()> {
    remove_if_there(disk, new)?;
    let file = disk.create(new)?;
    file.write_at(parts, 0)?;
    file.sync()?;
    disk.rename(new, name)?;
    disk.sync_folder(name.rsplit_once('/').map_or("", |(folder, _)| folder))
}

/// An open file of a [`Disk`]. Reads and writes are positional; there is no cursor.
pub trait DiskFile: Send + Sync + 'static {
    /// Reads at `offset` until `into` is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Like `read_at`, but only from the page cache. Fails with `WouldBlock` if `read_at` must decide.
    fn read_cached_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `parts` contiguously, starting at `offset`.
    fn write_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()>;

    /// Makes all written bytes and the length durable. After an error the file cannot be trusted,
    /// because the kernel may have dropped dirty pages. Every later sync through the same handle
    /// therefore fails too.
    fn sync(&self) -> io::Result<()>;

    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the length is zero.
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }

    /// The bytes that the file occupies, if known. On ZFS, [`DiskFile::reserve`] adds none.
    fn allocated(&self) -> Option<u64> {
        None
    }

    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Reserves space for `[offset, offset + len)` without changing the length.
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()>;

    /// Deallocates `[offset, offset + len)`, which then reads as zeros.
    fn punch(&self, offset: u64, len: u64) -> io::Result<()>;

    /// Advises the kernel to evict `[offset, offset + len)` from the page cache.
    fn forget_cached(&self, offset: u64, len: u64);
}

/// Errnos that indicate a failed device or file system.
const DISK_FAILURES: &[i32] = &[
    libc::EIO,
    libc::ENXIO,
    libc::ENODEV,
    libc::EROFS,
    libc::ESHUTDOWN,
    libc::EREMOTEIO,
    libc::ENOTCONN,
    libc::ESTALE,
    // From ext4 and others: corrupt metadata, or a metadata checksum mismatch.
    libc::EUCLEAN,
    libc::EBADMSG,
];

/// Whether the error makes the whole disk untrustworthy. A disk that fails in one place may lose
/// data in another.
pub fn is_broken(error: &io::Error) -> bool {
    number(error).is_some_and(|number| DISK_FAILURES.contains(&number))
}

/// Whether the error is a transient resource shortage of the process or machine, unrelated to the
/// disk.
pub fn is_scarce(error: &io::Error) -> bool {
    let transient = [
        libc::EMFILE,
        libc::ENFILE,
        libc::ENOMEM,
        libc::EINTR,
        libc::EAGAIN,
    ];
    number(error).is_some_and(|number| transient.contains(&number))
}

/// Returns the errno beneath any context wrapped around it.
fn number(error: &io::Error) -> Option<i32> {
    let mut below: &(dyn Error + 'static) = error;
    loop {
        if let Some(error) = below.downcast_ref::<io::Error>() {
            match (error.raw_os_error(), error.get_ref()) {
                (Some(number), _) => return Some(number),
                (None, Some(inner)) => below = inner,
                (None, None) => return None,
            }
        } else {
            below = below.source()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn disk_errors_are_distinguished_from_file_errors() {
        let raw = io::Error::from_raw_os_error;
        for number in DISK_FAILURES {
            assert!(is_broken(&raw(*number)));
            let named = io::Error::new(raw(*number).kind(), raw(*number));
            assert!(is_broken(&named), "{named}");
        }
        let others = [libc::ENOENT, libc::ENOSPC, libc::EMFILE, libc::EACCES];
        for number in others {
            assert!(!is_broken(&raw(number)));
        }
        assert!(!is_broken(&io::ErrorKind::NotFound.into()));
    }

    #[test]
    fn adding_the_file_name_preserves_the_errno() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = RealDisk::open(folder.path()).expect("is there");
        let Err(error) = disk.open("none") else {
            panic!("opened a missing file");
        };
        assert_eq!(number(&error), Some(libc::ENOENT));
    }
}
