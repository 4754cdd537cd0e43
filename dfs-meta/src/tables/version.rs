//! Encodes the snapshot number that prefixes a present row, and the header of an old version.
//!
//! ```text
//! present row   [since | 2^31 (4)]  row
//! old version    since | 2^31 (4)   seconds since 1970 at its end (4)   [length | 128 (1)  cause]   row
//! ```
//!
//! Snapshot n contains a version if since <= n < until. A row begins with a byte below 128, so the
//! stamp and the cause are recognizable. A row without a stamp is older than every snapshot.
//!
//! The version of a directory entry may record the *cause* of its end:
//!
//! | cause | the entry was |
//! |---|---|
//! | 1 | renamed or exchanged |
//! | 2 | replaced by a rename |
//! | 3, optional remover: command, time of its first removal, uid, kind, program | removed |
//!
//! - If a removed entry is in no snapshot, the name's version in the newest snapshot takes the cause and the time. So
//!   does the version of an inode that loses its last name there.
//! - From format level 9, the cause in an inode's version ends with the directory of its last name.
//! - An inode row keeps its stamp when only its atime, handles, quota, policy or unsynced ranges change.
//! - A snapshot may have the name of an evicted or excluded file without its inode.
//! - From format level 11, one truncation in a directory's version marks evicted entries or attributes.

use crate::tables::damage::Damage;
use dfs_proto::{
    change::{PROGRAM_BYTES_MAX, Remover},
    id::InodeId,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

const STAMPED: u32 = 1 << 31;
const HAS_CAUSE: u8 = 1 << 7;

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

/// Why a directory entry ended. Add variants only at the end: versions store the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum End {
    /// The version has no cause: it is of another row, or from a build that stored none.
    Unknown,
    /// The inode moved to another name, or was exchanged.
    Renamed,
    /// Another inode was renamed onto the name.
    Replaced,
    /// An unlink or rmdir, with its command if the client named one.
    Removed(Option<Remover>),
}

impl End {
    /// A client's removal. The program's name becomes short and safe for a terminal.
    pub fn removed(remover: Option<&Remover>) -> End {
        End::Removed(remover.map(|remover| {
            let length = remover.program.floor_char_boundary(PROGRAM_BYTES_MAX);
            let program = remover.program[..length].replace(char::is_control, "?");
            Remover {
                program,
                ..*remover
            }
        }))
    }

    /// The bytes for [`Version::cause`].
    pub fn encode(&self) -> Vec<u8> {
        match self {
            End::Unknown => Vec::new(),
            _ => postcard::to_stdvec(self).expect("plain data serialises"),
        }
    }

    /// The same for an inode, with the directory of its last name. Needs format level 9.
    pub fn encode_in(&self, directory: InodeId) -> Vec<u8> {
        postcard::to_stdvec(&(self, directory)).expect("plain data serialises")
    }
}

/// The value of an old version. Its key holds `until`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version<'a> {
    /// The first snapshot that contains the row.
    pub since: u32,
    /// When the row was changed or removed, in whole seconds.
    pub ended: Timestamp,
    /// The encoded [`End`], below 128 bytes; empty if it is unknown.
    pub cause: &'a [u8],
    /// The encoded row.
    pub row: &'a [u8],
}

impl<'a> Version<'a> {
    /// Encodes the value.
    pub fn encode(&self) -> Box<[u8]> {
        let ended = u32::try_from(self.ended.seconds.max(0)).unwrap_or(u32::MAX);
        let since = self.since | STAMPED;
        let length = u8::try_from(self.cause.len()).expect("a program's name is short");
        let mark = (length > 0).then_some(length | HAS_CAUSE);
        let (since, ended) = (since.to_be_bytes(), ended.to_be_bytes());
        [&since[..], &ended, mark.as_slice(), self.cause, self.row]
            .concat()
            .into()
    }

    /// Why the entry ended.
    pub fn end(&self) -> Result<End, Damage> {
        match self.cause {
            [] => Ok(End::Unknown),
            cause => postcard::from_bytes(cause).map_err(|_| damaged("of a directory entry")),
        }
    }

    /// The directory of [`End::encode_in`].
    pub fn last_directory(&self) -> Option<InodeId> {
        let decoded = postcard::from_bytes::<(End, InodeId)>(self.cause);
        decoded.ok().map(|(_, directory)| directory)
    }

    /// Decodes a value. `key` is used only in the error.
    pub fn decode(key: &[u8], value: &'a [u8]) -> Result<Version<'a>, Damage> {
        let (since, rest) = unstamped(value);
        let parts = rest
            .split_first_chunk()
            .filter(|_| rest.len() < value.len());
        let damaged = || damaged(&format!("at {}", key.escape_ascii()));
        let (ended, rest) = parts.ok_or_else(damaged)?;
        let (cause, row) = match rest {
            [mark @ HAS_CAUSE..=u8::MAX, rest @ ..] => {
                let length = usize::from(mark & !HAS_CAUSE);
                rest.split_at_checked(length).ok_or_else(damaged)?
            }
            _ => (&[][..], rest),
        };
        let seconds = u32::from_be_bytes(*ended).into();
        let ended = Timestamp { seconds, nanos: 0 };
        Ok(Version {
            since,
            ended,
            cause,
            row,
        })
    }
}

fn damaged(which: &str) -> Damage {
    Damage::Content(format!(
        "the old version {which} is damaged; restore the master's folder from a copy of this file \
         system"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::key::Key;
    use dfs_proto::change::RemoverKind;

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
            cause: &[],
            row: b"\x02",
        };
        assert_eq!(*version.encode(), *b"\x80\0\0\x03\0\0\x01\x02\x02");
        assert_eq!(Version::decode(b"", &version.encode()), Ok(version));
        assert!(Version::decode(b"", b"\x02long row").is_err());
        assert_eq!(version.end(), Ok(End::Unknown));
    }

    fn remover(program: &str) -> Remover {
        Remover {
            command: 9,
            began: Timestamp {
                seconds: 3,
                nanos: 4,
            },
            uid: 7,
            kind: RemoverKind::Writer,
            program: program.to_owned(),
        }
    }

    #[test]
    fn a_cause_has_its_documented_bytes() {
        let causes: [(End, &[u8]); 4] = [
            (End::Renamed, b"\x81\x01"),
            (End::Replaced, b"\x81\x02"),
            (End::Removed(None), b"\x82\x03\0"),
            (
                End::Removed(Some(remover("git"))),
                b"\x8b\x03\x01\x09\x06\x04\x07\x01\x03git",
            ),
        ];
        for (end, bytes) in causes {
            let value = [b"\x80\0\0\x03\0\0\x01\x02", bytes, b"\x01row"].concat();
            let version = Version::decode(b"", &value).expect("decodes");
            assert_eq!(
                (version.cause, version.row),
                (&*end.encode(), &b"\x01row"[..])
            );
            assert_eq!((version.end(), &*version.encode()), (Ok(end), &*value));
            assert!(Version::decode(b"", &value[..9]).is_err());
        }
    }

    #[test]
    fn the_name_of_a_program_is_cut_and_cannot_control_a_terminal() {
        let long = remover(&format!("\x1b[2J{}", "é".repeat(200)));
        assert_eq!(
            End::removed(Some(&long)),
            End::Removed(Some(remover("?[2Jééééé")))
        );
    }
}
