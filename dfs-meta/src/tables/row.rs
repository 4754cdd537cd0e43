//! Encodes a row as a version byte and postcard, and reports the damage that a read finds.

use crate::tables::{damage::Damage, key::Key, version::unstamped};
use serde::{Serialize, de::DeserializeOwned};

/// A type of row.
pub trait Row: Serialize + DeserializeOwned {
    /// The parts of the row's key.
    type Id<'a>: Copy;

    /// The version that this build writes.
    const VERSION: u8 = 1;
    /// The bytes that complete each earlier version; `earlier` lists them.
    const EARLIER: &'static [&'static [u8]] = &[];

    /// The row type's name, for messages.
    const WHAT: &'static str;

    /// Builds the row's key.
    fn key<'a>(id: Self::Id<'a>) -> Key<'a>;

    /// The version of this row's encoding. It is older while older masters must write the same bytes.
    fn version(&self) -> u8 {
        Self::VERSION
    }

    /// Decodes a row whose `version` is older than [`Row::VERSION`].
    fn upgrade(version: u8, bytes: &[u8]) -> Option<Self> {
        let end = Self::EARLIER.get(usize::from(version.checked_sub(1)?))?;
        whole(&[bytes, end].concat())
    }
}

/// Declares a row type that has only one version: its name in messages, and its key.
macro_rules! row {
    ($row:ident, $what:literal, $id:tt: $parts:ty => $key:expr) => {
        impl $crate::tables::row::Row for $row {
            type Id<'a> = $parts;
            const WHAT: &'static str = $what;

            fn key<'a>($id: Self::Id<'a>) -> $crate::tables::key::Key<'a> {
                $key
            }
        }
    };
}
pub(super) use row;

/// Appends the bytes of a row to `into`.
pub fn encode<R: Row>(row: &R, into: Vec<u8>) -> Vec<u8> {
    let mut into = into;
    into.push(row.version());
    postcard::to_extend(row, into).expect("encoding a row into memory cannot fail")
}

fn whole<R: Row>(bytes: &[u8]) -> Option<R> {
    let (row, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(row)
}

/// Decodes a row, with or without a stamp. `key` is used only in error messages.
pub fn decode<R: Row>(key: &[u8], bytes: &[u8]) -> Result<R, Damage> {
    let row = match unstamped(bytes).1.split_first() {
        Some((version, rest)) if *version == R::VERSION => whole(rest),
        Some((version, rest)) if *version < R::VERSION => R::upgrade(*version, rest),
        Some((version, _)) => {
            return Err(Damage::Content(format!(
                "the {} row at {} has version {version}, and this build knows versions up to {}; \
                 start a build that is at least as new as the one that wrote it",
                R::WHAT,
                key.escape_ascii(),
                R::VERSION
            )));
        }
        None => None,
    };
    row.ok_or_else(|| {
        Damage::Content(format!(
            "the {} row at {} is damaged; restore the master's folder from a copy of this file \
             system",
            R::WHAT,
            key.escape_ascii()
        ))
    })
}
