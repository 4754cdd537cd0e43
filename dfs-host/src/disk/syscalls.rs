//! Safe wrappers for system calls that std lacks: vectored I/O, space, cache advice, passing files.
//!
//! This is the crate's only file with `unsafe`. Each function wraps one call, holds no state, and
//! returns an `io::Result`. Callers continue short transfers and interpret errors.
#![expect(
    unsafe_code,
    reason = "foreign functions; each call has its safety comment"
)]

use super::DiskSpace;
use nix::sys::{
    mman::{MapFlags, ProtFlags, mmap, munmap},
    socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg},
};
use std::{
    ffi::CString,
    fs::File,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    num::NonZeroUsize,
    os::{
        fd::{AsRawFd, FromRawFd, RawFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    ptr::NonNull,
    sync::atomic::AtomicU64,
};

/// The maximum number of buffers in one vectored call (IOV_MAX on Linux).
pub(super) const PARTS_MAX: usize = 1024;

/// Reads from the page cache only. Fails with `WouldBlock` on a miss.
pub(super) fn read_nowait(file: &File, into: &mut [u8], offset: u64) -> io::Result<usize> {
    let part = libc::iovec {
        iov_base: into.as_mut_ptr().cast(),
        iov_len: into.len(),
    };
    // SAFETY: `part` describes `into`, which is borrowed mutably for the whole call, and the count
    // of parts is 1. The descriptor is open while `file` is borrowed.
    let read = unsafe {
        libc::preadv2(
            file.as_raw_fd(),
            &raw const part,
            1,
            signed(offset)?,
            libc::RWF_NOWAIT,
        )
    };
    counted(read)
}

/// Writes a prefix of `parts` at `offset`. Returns the number of bytes written.
pub(super) fn write_vectored(file: &File, parts: &[&[u8]], offset: u64) -> io::Result<usize> {
    let vector: Vec<libc::iovec> = parts
        .iter()
        .take(PARTS_MAX)
        .map(|part| libc::iovec {
            iov_base: part.as_ptr().cast_mut().cast(),
            iov_len: part.len(),
        })
        .collect();
    let count = libc::c_int::try_from(vector.len()).expect("at most PARTS_MAX");
    // SAFETY: each element of `vector` describes a slice that is borrowed for the whole call and
    // that pwritev only reads; `count` is the number of elements.
    let written =
        unsafe { libc::pwritev(file.as_raw_fd(), vector.as_ptr(), count, signed(offset)?) };
    counted(written)
}

/// Reserves space without changing the length.
pub(crate) fn reserve(file: &File, offset: u64, len: u64) -> io::Result<()> {
    fallocate(file, libc::FALLOC_FL_KEEP_SIZE, offset, len)
}

/// Punches a hole without changing the length.
pub(super) fn punch(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    fallocate(file, mode, offset, len)
}

fn fallocate(file: &File, mode: libc::c_int, offset: u64, len: u64) -> io::Result<()> {
    let (offset, len) = (signed(offset)?, signed(len)?);
    loop {
        // SAFETY: plain numbers and an open descriptor.
        let done = unsafe { libc::fallocate(file.as_raw_fd(), mode, offset, len) };
        if done == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Advises the kernel to evict a range from the page cache. Failures are ignored.
pub(super) fn drop_cached(file: &File, offset: u64, len: u64) {
    if let (Ok(offset), Ok(len)) = (signed(offset), signed(len)) {
        // SAFETY: plain numbers and an open descriptor.
        unsafe {
            libc::posix_fadvise(file.as_raw_fd(), offset, len, libc::POSIX_FADV_DONTNEED);
        }
    }
}

/// The words of `btrfs_ioctl_fs_info_args`, for a file on btrfs.
pub(super) fn btrfs_info(file: &File) -> io::Result<[u64; 128]> {
    let (mut info, request) = ([0; 128], libc::_IOR::<[u64; 128]>(0x94, 31));
    // SAFETY: the request states the size of `info`, which is writable for the whole call.
    nix::errno::Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), request, &raw mut info) })?;
    Ok(info)
}

/// Does `chattr +C`, and returns whether the flag is set. btrfs ignores it for a file with data.
pub(super) fn disable_copy_on_write(file: &File) -> io::Result<bool> {
    const NOCOW: libc::c_int = 0x0080_0000;
    let call = |request, mut flags: libc::c_int| {
        // SAFETY: both requests access one int, and `flags` is writable for the whole call.
        let done = unsafe { libc::ioctl(file.as_raw_fd(), request, &raw mut flags) };
        nix::errno::Errno::result(done).map(|_| flags)
    };
    let flags = call(libc::FS_IOC_GETFLAGS, 0)?;
    if flags & NOCOW == 0 {
        call(libc::FS_IOC_SETFLAGS, flags | NOCOW)?;
    }
    Ok(call(libc::FS_IOC_GETFLAGS, 0)? & NOCOW != 0)
}

/// Space of the file system at `path`.
pub(super) fn space(path: &Path) -> io::Result<DiskSpace> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut stat = MaybeUninit::<libc::statvfs>::zeroed();
    // SAFETY: `path` is NUL-terminated and lives through the call; `stat` is writable and of the
    // type that the call fills.
    let done = unsafe { libc::statvfs(path.as_ptr(), stat.as_mut_ptr()) };
    if done != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: zeroed is a valid statvfs, and the call succeeded.
    let stat = unsafe { stat.assume_init() };
    Ok(DiskSpace {
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
        free: stat.f_bavail.saturating_mul(stat.f_frsize),
    })
}

/// Sends an open file over a Unix socket, with one byte.
pub fn send_file(socket: &impl AsRawFd, file: &File) -> io::Result<()> {
    let (byte, descriptors) = ([IoSlice::new(&[0])], [file.as_raw_fd()]);
    let rights = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(
        socket.as_raw_fd(),
        &byte,
        &rights,
        MsgFlags::MSG_NOSIGNAL,
        None,
    )?;
    Ok(())
}

/// Receives one byte from a Unix socket, and the open file that came with it, if any.
pub fn receive_file(socket: &impl AsRawFd) -> io::Result<Option<File>> {
    let mut byte = [0];
    let mut bytes = [IoSliceMut::new(&mut byte)];
    let mut space = nix::cmsg_space!(RawFd);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut bytes, Some(&mut space), flags)?;
    let mut files = Vec::new();
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(descriptors) = control {
            // SAFETY: recvmsg has just created these descriptors. No other code knows their numbers,
            // so each has a single owner.
            let own = |descriptor| unsafe { File::from_raw_fd(descriptor) };
            files.extend(descriptors.into_iter().map(own));
        }
    }
    Ok(files.into_iter().next())
}

/// Makes descriptor `number`, which another owner holds open, refer to `file` from now on.
pub fn redirect(number: RawFd, file: &File) -> io::Result<()> {
    // SAFETY: the call touches no memory, and `number` stays open and has the same owner.
    counted(unsafe { libc::dup3(file.as_raw_fd(), number, libc::O_CLOEXEC) } as libc::ssize_t)
        .map(drop)
}

/// Writes `bytes` and one more byte, which the kernel cannot read.
pub fn write_with_fault(file: &File, bytes: &[u8]) -> io::Result<usize> {
    let parts = [(bytes.as_ptr(), bytes.len()), (std::ptr::null(), 1)];
    let vector = parts.map(|(start, iov_len)| libc::iovec {
        iov_base: start.cast_mut().cast(),
        iov_len,
    });
    // SAFETY: the kernel only reads the two buffers, and reports EFAULT for the second.
    counted(unsafe { libc::writev(file.as_raw_fd(), vector.as_ptr(), 2) })
}

/// Opens an inode of the FUSE mount of `directory` by its number, with O_PATH. Needs CAP_DAC_READ_SEARCH.
pub fn open_fuse_inode(directory: &File, inode: u64) -> io::Result<File> {
    let [high, low] = [inode >> 32, inode].map(|half| (half & 0xffff_ffff) as u32);
    // A `file_handle`: its length, FILEID_INO64_GEN, the number and the generation.
    let handle: [u32; 5] = [12, 0x81, high, low, 0];
    let (mount, flags) = (directory.as_raw_fd(), libc::O_PATH | libc::O_CLOEXEC);
    // SAFETY: the kernel reads only the header and the 12 bytes that it announces.
    let opened =
        unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount, handle.as_ptr(), flags) };
    match RawFd::try_from(opened) {
        // SAFETY: the descriptor is new, so it has no other owner.
        Ok(descriptor @ 0..) => Ok(unsafe { File::from_raw_fd(descriptor) }),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Asks the dfs mount of an open directory to make all its changes durable.
pub fn sync_mount(directory: &File) -> io::Result<()> {
    // SAFETY: this request has no argument, so the call touches no memory.
    counted(
        unsafe { libc::ioctl(directory.as_raw_fd(), dfs_proto::mount::SYNC_IOCTL as _, 0) }
            as libc::ssize_t,
    )
    .map(drop)
}

/// A shared mapping of a whole file, which must not shrink.
#[derive(Debug)]
pub(crate) struct SharedWords(NonNull<libc::c_void>, usize);

// SAFETY: the memory is accessed only through atomics.
unsafe impl Send for SharedWords {}
// SAFETY: as above.
unsafe impl Sync for SharedWords {}

impl SharedWords {
    pub(crate) fn map(file: &File) -> io::Result<SharedWords> {
        let bytes = usize::try_from(file.metadata()?.len())
            .ok()
            .and_then(NonZeroUsize::new);
        let bytes = bytes.ok_or(io::ErrorKind::InvalidData)?;
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: the kernel chooses the address, so no existing mapping changes.
        let start = unsafe { mmap(None, bytes, access, MapFlags::MAP_SHARED, file, 0) }?;
        Ok(SharedWords(start, bytes.get()))
    }

    pub(crate) fn get(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is aligned to a page, lives as long as `self`, and any bits are valid.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().cast(), self.1 / size_of::<u64>()) }
    }
}

impl Drop for SharedWords {
    fn drop(&mut self) {
        // SAFETY: no borrow of the words outlives `self`.
        let _ = unsafe { munmap(self.0, self.1) };
    }
}

/// The supplementary groups that a Unix socket's peer had when it connected.
pub fn peer_groups(socket: &impl AsRawFd) -> io::Result<Vec<u32>> {
    /// NGROUPS_MAX of Linux.
    const GROUPS_MAX: usize = 65_536;
    let mut groups = vec![0; GROUPS_MAX];
    let mut bytes = libc::socklen_t::try_from(size_of_val(&groups[..])).expect("256 KiB");
    // SAFETY: `groups` has `bytes` writable bytes, and both outlive the call.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_PEERGROUPS,
            groups.as_mut_ptr().cast(),
            &raw mut bytes,
        )
    };
    counted(result as libc::ssize_t)?;
    Ok(groups[..bytes as usize / size_of::<u32>()].to_vec())
}

/// The size of the kernel's pages: 4 KiB on x86, and up to 64 KiB on ARM and POWER.
pub fn page_bytes() -> u64 {
    // SAFETY: sysconf takes no pointer and has no precondition.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    u64::try_from(bytes).expect("Linux always has a page size")
}

fn signed(offset: u64) -> io::Result<libc::off_t> {
    libc::off_t::try_from(offset)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "an offset beyond 2^63"))
}

fn counted(result: libc::ssize_t) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}
