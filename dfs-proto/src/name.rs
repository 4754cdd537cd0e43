//! Validated file names: any bytes except `/` and NUL.
//!
//! As in POSIX, names are bytes and not text. A name that is not UTF-8 is stored unchanged, and
//! escaped only for display.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;

/// The longest name, in bytes (NAME_MAX).
pub const NAME_BYTES_MAX: usize = 255;

/// The longest target of a symbolic link, in bytes (PATH_MAX less the terminating NUL).
pub const TARGET_BYTES_MAX: usize = 4095;

/// Begins the temporary name of a file of `dfs put` or `dfs get`. Sixteen hexadecimal digits follow.
pub const DRAFT_PREFIX: &str = ".dfs-draft-";

/// The endings of the files that SQLite keeps beside a database.
pub const LOGS: [&[u8]; 3] = [b"-wal", b"-shm", b"-journal"];

/// The names that reveal a directory whose whole tree is one database. One group of names suffices.
/// A file of another moment can roll such a database back, or damage it.
///
/// A group begins with a name that its program never replaces, if it has one.
pub const DATABASE_MARKS: [&[&str]; 7] = [
    // git, also a bare repository
    &["objects", "HEAD", "refs"],
    // PostgreSQL
    &["PG_VERSION", "global"],
    // LevelDB, RocksDB and Pebble
    &["LOCK", "CURRENT"],
    // MySQL and MariaDB
    &["ibdata1", "mysql"],
    // MongoDB
    &["WiredTiger", "WiredTiger.wt"],
    // Redis
    &["appendonly.aof.manifest"],
    // Mercurial
    &["00changelog.i", "requires"],
];

/// The name of a directory entry: 1 to 255 bytes, without `/` and NUL, neither `.` nor `..`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Box<[u8]>);

/// The reason why a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NameError {
    /// Longer than [`NAME_BYTES_MAX`].
    #[error("a name of {0} bytes is too long: 255 bytes are allowed")]
    TooLong(usize),
    /// Empty, `.` or `..`, or with a `/` or NUL inside.
    #[error(
        "{0:?} cannot name a file: names have 1 to 255 bytes without '/' and NUL, and are neither '.' nor '..'"
    )]
    Invalid(String),
}

impl Name {
    /// Validates `bytes` as a name.
    pub fn new(bytes: &[u8]) -> Result<Name, NameError> {
        if bytes.len() > NAME_BYTES_MAX {
            return Err(NameError::TooLong(bytes.len()));
        }
        let reserved = matches!(bytes, b"" | b"." | b"..");
        if reserved || bytes.iter().any(|b| matches!(b, b'/' | 0)) {
            return Err(NameError::Invalid(bytes.escape_ascii().to_string()));
        }
        Ok(Name(bytes.into()))
    }

    /// The directory in the root that receives the changes which a mount could not apply in place.
    pub fn conflicts() -> Name {
        Name(b"dfs-conflicts"[..].into())
    }

    /// Whether this is a temporary name of `dfs put` or `dfs get`. The trash receives the file that it replaces.
    pub fn is_draft(&self) -> bool {
        let digits = self.0.strip_prefix(DRAFT_PREFIX.as_bytes());
        digits.is_some_and(|digits| digits.len() == 16 && digits.iter().all(u8::is_ascii_hexdigit))
    }

    /// The bytes of the name.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Whether a terminal obeys a character: it is a control character, or reorders the text after it.
pub fn is_unprintable(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) if !text.chars().any(is_unprintable) => f.write_str(text),
            _ => write!(f, "{}", self.0.escape_ascii()),
        }
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Name, D::Error> {
        struct NameBytes;
        impl de::Visitor<'_> for NameBytes {
            type Value = Name;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the bytes of a file name")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Name, E> {
                Name::new(bytes).map_err(E::custom)
            }
        }
        deserializer.deserialize_bytes(NameBytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_valid_by_construction() {
        assert!(Name::new(&[b'n'; 255]).is_ok());
        assert_eq!(Name::new(&[b'n'; 256]), Err(NameError::TooLong(256)));
        for bad in [&b""[..], b".", b"..", b"a/b", b"a\0b"] {
            assert!(
                matches!(Name::new(bad), Err(NameError::Invalid(_))),
                "{bad:?}"
            );
        }
    }

    #[test]
    fn bytes_that_are_not_text_are_kept_and_printed_with_escapes() {
        let name = Name::new(b"caf\xe9").expect("a valid name");
        assert_eq!(name.to_string(), "caf\\xe9");
        let wire = postcard::to_allocvec(&name).expect("serialises");
        assert_eq!(
            postcard::from_bytes::<Name>(&wire).expect("reads back"),
            name
        );
    }

    #[test]
    fn deserialising_rejects_an_invalid_name() {
        let wire = postcard::to_allocvec(&serde_bytes_of(b"a/b")).expect("serialises");
        assert!(postcard::from_bytes::<Name>(&wire).is_err());
    }

    fn serde_bytes_of(bytes: &'static [u8]) -> impl Serialize {
        struct Raw(&'static [u8]);
        impl Serialize for Raw {
            fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                s.serialize_bytes(self.0)
            }
        }
        Raw(bytes)
    }
}
