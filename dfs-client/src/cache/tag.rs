//! Names an extent's bytes in the disk cache. Pure.
//!
//! A cluster that returns to an image of its disks or memory repeats block ids, offsets, inode ids and
//! data versions with other bytes. It does not repeat the nanosecond of a change. A tag therefore
//! covers the file's ctime, and also the extent's position, because a gather moves bytes without a change.

use dfs_proto::{attr::Attr, extent::Extent};
use std::num::NonZeroU64;

/// The name of an extent of one version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag {
    /// Covers the version, and the distance between the extent's offsets in file and block.
    pub(crate) hash: NonZeroU64,
    /// The extent's range in its block. Other bytes of the block may differ in another history.
    pub(super) range: (u32, u32),
}

impl Tag {
    /// The tag of an extent of the version `attr`. All parts of the extent have the same hash.
    pub(super) fn of(attr: &Attr, extent: &Extent) -> Tag {
        let words = [
            attr.inode.0,
            attr.data_version,
            attr.ctime.seconds.cast_unsigned(),
            attr.ctime.nanos.into(),
            extent.file_offset.wrapping_sub(extent.block_offset.into()),
        ];
        let hash = words.into_iter().fold(0, |hash, word| mix(hash ^ word));
        Tag {
            hash: NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN),
            range: (extent.block_offset, extent.block_end()),
        }
    }
}

/// The finalizer of `SplitMix64`. Tags outlive a build, and the standard hasher may change.
fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
