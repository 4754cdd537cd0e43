//! A reply to READDIRPLUS whose entries have no attributes.
//!
//! The kernel lists an entry whose `fuse_entry_out` is zero, but caches no inode for it. fuser
//! cannot zero that part and keep the inode number, so this module encodes the reply itself.

use crate::answer::Refuse;
use fuser::{Errno, FileType, INodeNo, ReplyDirectoryPlus, RequestId};
use std::{fs::File, io::Write, sync::Arc};
use tracing::{Dispatch, dispatcher};

/// The sizes of `fuse_out_header`, `fuse_entry_out` and `fuse_dirent` in linux/fuse.h.
const HEADER_BYTES: usize = 16;
const LOOKUP_BYTES: usize = 128;
const DIRENT_BYTES: usize = 24;

/// The reply under construction.
#[derive(Debug)]
pub(crate) struct BareReply {
    /// The descriptor on which the request arrived.
    device: Arc<File>,
    request: RequestId,
    unused: ReplyDirectoryPlus,
    bytes: Vec<u8>,
}

impl BareReply {
    pub(crate) fn new(device: Arc<File>, request: RequestId, unused: ReplyDirectoryPlus) -> Self {
        BareReply {
            device,
            request,
            unused,
            bytes: vec![0; HEADER_BYTES],
        }
    }

    /// Adds an entry, after which a listing resumes at `next`. Returns `false` if the reply is full.
    pub(crate) fn try_add(
        &mut self,
        inode: INodeNo,
        next: u64,
        kind: FileType,
        name: &[u8],
    ) -> bool {
        let start = self.bytes.len();
        let end = start + (LOOKUP_BYTES + DIRENT_BYTES + name.len()).next_multiple_of(8);
        if end - HEADER_BYTES > self.unused.remaining_capacity() {
            return false;
        }
        let name_bytes = u32::try_from(name.len()).expect("at most 255");
        self.bytes.resize(start + LOOKUP_BYTES, 0);
        self.bytes.extend(inode.0.to_ne_bytes());
        self.bytes.extend(next.to_ne_bytes());
        self.bytes.extend(name_bytes.to_ne_bytes());
        self.bytes.extend(u32::from(entry_type(kind)).to_ne_bytes());
        self.bytes.extend(name);
        self.bytes.resize(end, 0);
        true
    }

    /// Sends the reply.
    pub(crate) fn send(mut self) {
        let len = u32::try_from(self.bytes.len()).expect("the kernel's buffer is smaller");
        self.bytes[..4].copy_from_slice(&len.to_ne_bytes());
        self.bytes[8..HEADER_BYTES].copy_from_slice(&self.request.0.to_ne_bytes());
        match (&*self.device).write_all(&self.bytes) {
            // fuser insists on its own reply. The kernel rejects that one, which fuser would log.
            Ok(()) => dispatcher::with_default(&Dispatch::none(), || self.refuse(Errno::EIO)),
            Err(error) => {
                // ENOENT and ENODEV: the request or the mount has ended.
                if !matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) {
                    tracing::warn!("the kernel rejected a listing; readdir fails: {error}");
                }
                self.refuse(Errno::EIO);
            }
        }
    }
}

impl Refuse for BareReply {
    fn refuse(self, errno: Errno) {
        self.unused.error(errno);
    }
}

fn entry_type(kind: FileType) -> u8 {
    match kind {
        FileType::NamedPipe => libc::DT_FIFO,
        FileType::CharDevice => libc::DT_CHR,
        FileType::BlockDevice => libc::DT_BLK,
        FileType::Directory => libc::DT_DIR,
        FileType::RegularFile => libc::DT_REG,
        FileType::Symlink => libc::DT_LNK,
        FileType::Socket => libc::DT_SOCK,
    }
}
