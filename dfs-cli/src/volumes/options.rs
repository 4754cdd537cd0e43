//! Checks the name and the options of a volume. Pure.

use super::error::Error;
use dfs_host::{settings::parse_bytes, volume::Terms};

/// Leaves room for a machine's name in the name of a mark.
const NAME_BYTES_MAX: usize = 128;

/// The options of a volume. An absent one changes nothing.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    pub(super) terms: Terms,
    pub(super) bytes: Option<u64>,
    pub(super) is_shared: Option<bool>,
}

impl Options {
    pub(super) fn of(all: impl IntoIterator<Item = (String, String)>) -> Result<Options, Error> {
        let mut options = Options::default();
        for (key, value) in all {
            let read = match &*key.trim().to_lowercase() {
                "size" => size(&value).map(|bytes| options.bytes = Some(bytes)),
                "shared" => truth(&value).map(|is| options.is_shared = Some(is)),
                other => {
                    (options.terms.set(other, &value)).ok_or_else(|| Error::Key(key.clone()))?
                }
            };
            read.map_err(|form| Error::Value {
                key: key.trim().to_owned(),
                value,
                form,
            })?;
        }
        Ok(options)
    }
}

/// A smaller size has probably lost its unit.
fn size(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text).ok().filter(|bytes| *bytes >= 1 << 20);
    bytes.ok_or_else(|| "a size of at least 1MiB, such as 10GiB".to_owned())
}

/// `-o shared` has an empty value.
fn truth(text: &str) -> Result<bool, String> {
    match &*text.trim().to_lowercase() {
        "" | "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("true or false".to_owned()),
    }
}

/// Whether both engines accept this name. It then names no hidden file and no other directory.
pub(super) fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_people_type_them() {
        let read = |key: &str, value: &str| Options::of([(key.into(), value.into())]);
        for size in ["10G", " 10 GiB ", "10g", "10Gi"] {
            assert_eq!(read("Size", size).unwrap().bytes, Some(10 << 30), "{size}");
        }
        for (value, is) in [("", true), ("True", true), ("no", false)] {
            assert_eq!(read("shared", value).unwrap().is_shared, Some(is));
        }
        for (key, value) in [
            ("size", "10"),
            ("copies", "0"),
            ("uid", "ann"),
            ("shared", "maybe"),
            ("type", "nfs"),
        ] {
            assert!(read(key, value).unwrap_err().to_string().contains(key));
        }
    }

    #[test]
    fn a_name_stays_within_the_directory_of_the_volumes() {
        assert!(is_name("shop_db-1.2") && is_name(&"x".repeat(NAME_BYTES_MAX)));
        for name in [
            "",
            "..",
            ".users",
            "a/b",
            "-rf",
            "a@b",
            "a\n",
            &"x".repeat(129),
        ] {
            assert!(!is_name(name), "{name}");
        }
    }
}
