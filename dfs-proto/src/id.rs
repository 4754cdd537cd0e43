//! Distinct id types for inodes, blocks, sessions, minions, disks and file systems.
//!
//! The master allocates inode, block and session ids as (epoch, counter). The upper 24 bits count
//! leader starts, and the lower 40 count allocations since. A leader logs its epoch before serving,
//! so an id lost with an unsynced log tail is never reused (N6).
//!
//! Inode ids come from logged reservations below 2^32 first. Those ids have epoch 0, which no
//! leader has.

use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The width of an id's counter; the epoch occupies the higher bits.
pub const COUNTER_BITS: u32 = 40;

macro_rules! epoch_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Builds the id with number `counter` in `epoch`.
            pub const fn of(epoch: u64, counter: u64) -> Self {
                $name(epoch << COUNTER_BITS | counter)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.0)
            }
        }
    };
}

epoch_id! {
    /// Identifies a file, directory or link independently of its names. Never reused.
    InodeId
}
epoch_id! {
    /// An append-only log of bytes on minions. Never reused.
    BlockId
}
epoch_id! {
    /// Identifies the session of a mount or library client at the master. Never reused.
    SessionId
}

impl InodeId {
    /// The root directory; equal to the FUSE root id.
    pub const ROOT: InodeId = InodeId(1);
}

/// A minion, numbered by the master when it first registers: 1, 2, 3 ...
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct MinionId(pub u32);

impl fmt::Display for MinionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// One data directory of a minion; drawn at random when the directory is first used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct DiskId(pub u64);

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Identifies a dfs file system; drawn at random when its master first starts. Every disk records
/// it, so that a foreign disk or daemon is detected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct FilesystemId(pub u128);

impl fmt::Display for FilesystemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The text was not the 32 hexadecimal digits of a file-system id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a file-system id is 32 hexadecimal digits, as `dfs status` prints them; got {0:?}")]
pub struct NotAFilesystemId(pub String);

impl FromStr for FilesystemId {
    type Err = NotAFilesystemId;

    fn from_str(text: &str) -> Result<Self, NotAFilesystemId> {
        let whole = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let parsed = u128::from_str_radix(text, 16).ok().filter(|_| whole);
        parsed
            .map(FilesystemId)
            .ok_or_else(|| NotAFilesystemId(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_a_later_epoch_are_larger() {
        assert!(InodeId::of(2, 0) > InodeId::of(1, (1 << COUNTER_BITS) - 1));
        assert_eq!(InodeId::of(0, 1), InodeId::ROOT);
    }

    #[test]
    fn filesystem_ids_round_trip_through_text() {
        let id = FilesystemId(0x1f);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!(
            "+000000000000000000000000000001f"
                .parse::<FilesystemId>()
                .is_err()
        );
        assert!("1f".parse::<FilesystemId>().is_err());
    }
}
