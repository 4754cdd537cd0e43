//! Describes an eviction from the snapshots, for the logs and for `dfs`.

use super::text::{count, printable};
use crate::settings::show_bytes;
use dfs_proto::service::{Eviction, EvictionCause};

/// One line with the size, the files and the cause. Control characters in the path are escaped.
pub fn evicted(eviction: &Eviction) -> String {
    let largest = match std::str::from_utf8(&eviction.path) {
        Ok("") => format!("inode {}", eviction.largest),
        _ => printable(&eviction.path),
    };
    let size = show_bytes(eviction.bytes);
    if eviction.cause == EvictionCause::Quota(eviction.largest) {
        return format!("{size} of old metadata below {largest}");
    }
    let others = match eviction.files {
        0 | 1 => String::new(),
        files => format!(" and {}", count(files - 1, "smaller file")),
    };
    let cause = match eviction.cause {
        EvictionCause::Space => "for space",
        EvictionCause::Quota(_) => "for a quota on that path",
    };
    format!("{size} of {largest}{others}, {cause}")
}
