//! The identity of a FUSE request in logs, reports and metrics.

use dfs_proto::id::InodeId;

/// A request of the kernel.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// The operation.
    pub(crate) verb: Verb,
    /// The target inode.
    pub(crate) inode: InodeId,
}

dfs_host::operations! {
    /// The operations that may need the cluster.
    pub(crate) enum Verb {
        Lookup = "lookup",
        LookupById = "lookup_by_id",
        Getattr = "getattr",
        Setattr = "setattr",
        Readlink = "readlink",
        Mknod = "mknod",
        Mkdir = "mkdir",
        Symlink = "symlink",
        Link = "link",
        Unlink = "unlink",
        Rmdir = "rmdir",
        Rename = "rename",
        Open = "open",
        Create = "create",
        Read = "read",
        Write = "write",
        Flush = "flush",
        Fsync = "fsync",
        Lseek = "lseek",
        Fallocate = "fallocate",
        CopyFileRange = "copy_file_range",
        Readdir = "readdir",
        Readdirplus = "readdirplus",
        Fsyncdir = "fsyncdir",
        Statfs = "statfs",
        Getxattr = "getxattr",
        Setxattr = "setxattr",
        Listxattr = "listxattr",
        Removexattr = "removexattr",
        Getlk = "getlk",
        Lock = "lock",
        Unlock = "unlock",
    }
}
