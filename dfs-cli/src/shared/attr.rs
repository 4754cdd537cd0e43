//! Formats the attributes of a file, for `dfs stat`, `dfs ls` and `dfs history`.

use dfs_proto::attr::{Attr, FileKind};
use serde_json::{Value, json};

/// The kind in JSON.
pub(crate) fn kind_word(kind: FileKind) -> &'static str {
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

/// Kind and permissions, in the manner of `ls -l`: `drwxr-sr-x`.
pub(crate) fn mode(attr: &Attr) -> String {
    let kind = match attr.kind {
        FileKind::File => '-',
        FileKind::Directory => 'd',
        FileKind::Symlink => 'l',
        FileKind::Fifo => 'p',
        FileKind::Socket => 's',
        FileKind::CharDevice => 'c',
        FileKind::BlockDevice => 'b',
    };
    let mut text = String::from(kind);
    for (shift, special, letter) in [(6, 0o4000, 's'), (3, 0o2000, 's'), (0, 0o1000, 't')] {
        let bits = attr.mode >> shift;
        text.push(if bits & 4 != 0 { 'r' } else { '-' });
        text.push(if bits & 2 != 0 { 'w' } else { '-' });
        text.push(match (bits & 1 != 0, attr.mode & special != 0) {
            (true, true) => letter,
            (false, true) => letter.to_ascii_uppercase(),
            (true, false) => 'x',
            (false, false) => '-',
        });
    }
    text
}
