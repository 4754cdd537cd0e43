//! Encodes the snapshot number that prefixes a present row, and the header of an old version.
//!
//! ```text
//! present row   [since | 2^31 (4)]  row
//! old version    since | 2^31 (4)   seconds since 1970 at its end (4)   row
//! ```
//!
//! Snapshot n contains a version if since <= n < until. A row begins with a byte below 128, so the
//! stamp is recognizable. A row without one is older than every snapshot.

use crate::tables::damage::Damage;
use dfs_proto::time::Timestamp;

const STAMPED: u32 = 1 << 31;

/// Splits a present row's value into its `since` and the row.
pub fn unstamped(value: &[u8]) -> (u32, &[u8]) {
    match value.split_first_chunk() {
        Some((stamp, row)) if value[0] >= 128 => (u32::from_be_bytes(*stamp) & !STAMPED, row),
        _ => (0, value),
    }
}

/// The value of a present row that snapshots contain from `since` on.
pub fn stamped(since: u32, row: &[u8]) -> Box<[u8]> {
    match since {
        0 => row.into(),
        _ => [&(since | STAMPED).to_be_bytes(), row].concat().into(),
    }
}

/// The value of an old version. Its key holds `until`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version<'a> {
    /// The first snapshot that contains the row.
    pub since: u32,
    /// When the row was changed or removed, in whole seconds.
    pub ended: Timestamp,
    /// The encoded row.
    pub row: &'a [u8],
}

impl<'a> Version<'a> {
    /// Encodes the value.
    pub fn encode(&self) -> Box<[u8]> {
        let ended = u32::try_from(self.ended.seconds.max(0)).unwrap_or(u32::MAX);
        let since = self.since | STAMPED;
        [&since.to_be_bytes()[..], &ended.to_be_bytes(), self.row]
            .concat()
            .into()
    }

    /// Decodes a value. `key` is used only in the error.
    pub fn decode(key: &[u8], value: &'a [u8]) -> Result<Version<'a>, Damage> {
        let (since, rest) = unstamped(value);
        let parts = rest
            .split_first_chunk()
            .filter(|_| rest.len() < value.len());
        let (ended, row) = parts.ok_or_else(|| {
            Damage::Content(format!(
                "the old version at {} is damaged; restore the master's folder from a copy of this \
                 file system",
                key.escape_ascii()
            ))
        })?;
        let seconds = u32::from_be_bytes(*ended).into();
        let ended = Timestamp { seconds, nanos: 0 };
        Ok(Version { since, ended, row })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::key::Key;
    use dfs_proto::id::InodeId;

    #[test]
    fn stamps_and_versions_have_their_documented_bytes() {
        assert_eq!(*stamped(0, b"\x02row"), *b"\x02row");
        assert_eq!(unstamped(b"\x02long row"), (0, &b"\x02long row"[..]));
        assert_eq!(*stamped(3, b"\x02"), *b"\x80\0\0\x03\x02");
        assert_eq!(unstamped(b"\x80\0\0\x03\x02"), (3, &b"\x02"[..]));

        let of = &Key::Inode(InodeId(2)).bytes();
        let key = Key::Version { of, until: 7 };
        assert_eq!(*key.bytes(), *b"vI\0\0\0\0\0\0\0\x02\0\0\0\0\x07");
        assert_eq!(Key::parse(&key.bytes()), Ok(key));
        let ended = Timestamp {
            seconds: 258,
            nanos: 0,
        };
        let version = Version {
            since: 3,
            ended,
            row: b"\x02",
        };
        assert_eq!(*version.encode(), *b"\x80\0\0\x03\0\0\x01\x02\x02");
        assert_eq!(Version::decode(b"", &version.encode()), Ok(version));
        assert!(Version::decode(b"", b"\x02long row").is_err());
    }
}
