//! The attributes of a file as JSON, for `dfs stat`, `dfs ls` and `dfs history`.

use dfs_proto::attr::{Attr, FileKind};
use serde_json::{Value, json};

/// The kind in JSON.
pub(super) fn kind_word(kind: FileKind) -> &'static str {
    match kind {
        FileKind::File => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        FileKind::Fifo => "fifo",
        FileKind::Socket => "socket",
        FileKind::CharDevice => "char_device",
        FileKind::BlockDevice => "block_device",
    }
}

/// An object, to which the caller adds the name. The size of a directory counts its entries.
pub(crate) fn as_json(attr: &Attr) -> Value {
    json!({
        "inode": attr.inode.to_string(),
        "kind": kind_word(attr.kind),
        "mode": format!("{:04o}", attr.mode),
        "uid": attr.uid,
        "gid": attr.gid,
        "links": attr.links,
        "size": attr.size,
        "bytes_stored": attr.stored,
        "device": attr.rdev,
        "xattrs": attr.xattrs,
        "data_version": attr.data_version,
        "truncations": attr.truncations,
        "made_unix_s": attr.btime.seconds,
        "made_nanos": attr.btime.nanos,
        "modified_unix_s": attr.mtime.seconds,
        "modified_nanos": attr.mtime.nanos,
        "changed_unix_s": attr.ctime.seconds,
        "changed_nanos": attr.ctime.nanos,
        "accessed_unix_s": attr.atime.seconds,
        "accessed_nanos": attr.atime.nanos,
    })
}
