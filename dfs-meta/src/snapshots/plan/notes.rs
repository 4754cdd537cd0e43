//! Bounds the lists of paths in the notes of an undo.

use bytes::Bytes;
use dfs_proto::service::Listed;

/// The most paths in each list of the notes.
pub(super) const PATHS_MAX: usize = 10;
/// The longest path in the notes; the beginning of a longer one is cut.
const PATH_BYTES_MAX: usize = 4096;

pub(super) fn note(listed: &mut Listed, path: impl FnOnce() -> Bytes) {
    listed.count += 1;
    if listed.paths.len() < PATHS_MAX {
        listed.paths.push(shortened(path()));
    }
}

pub(super) fn shortened(path: Bytes) -> Bytes {
    path.slice(path.len().saturating_sub(PATH_BYTES_MAX)..)
}
