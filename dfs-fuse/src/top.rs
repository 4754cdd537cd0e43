//! The mounted directory, which the kernel addresses as number 1. Its attributes show its own id.
//!
//! A process serves one mount, so the directory is a global.

use dfs_proto::id::InodeId;
use fuser::INodeNo;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static TOP: AtomicU64 = AtomicU64::new(InodeId::ROOT.0);
static IS_STALE: AtomicBool = AtomicBool::new(false);

pub(crate) fn get() -> InodeId {
    InodeId(TOP.load(Ordering::Acquire))
}

pub(crate) fn set(inode: InodeId) {
    TOP.store(inode.0, Ordering::Release);
}

/// Whether the directory has left its path.
pub(crate) fn is_stale() -> bool {
    IS_STALE.load(Ordering::Relaxed)
}

pub(crate) fn set_stale(is_stale: bool) {
    IS_STALE.store(is_stale, Ordering::Relaxed);
}

/// The inode that a request addresses.
pub(crate) fn inode(number: INodeNo) -> InodeId {
    match number {
        INodeNo::ROOT => get(),
        _ => InodeId(number.0),
    }
}

/// The kernel's number of an inode. A root above the mount gets 0, which means none.
pub(crate) fn number(inode: InodeId) -> INodeNo {
    match inode {
        _ if inode == get() => INodeNo::ROOT,
        InodeId::ROOT => INodeNo(0),
        _ => INodeNo(inode.0),
    }
}
