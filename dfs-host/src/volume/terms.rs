//! Reads the options of a volume's directory. Pure.

use dfs_proto::block::COPIES_MAX;

/// The properties of a new volume's directory.
#[derive(Debug, Default, PartialEq)]
pub struct Terms {
    /// The wanted copies, unless they are inherited.
    pub copies: Option<u32>,
    /// The permissions, unless they are the driver's default.
    pub mode: Option<u16>,
    /// The owner, if one is named.
    pub uid: Option<u32>,
    /// The group, if one is named.
    pub gid: Option<u32>,
}

impl Terms {
    /// Reads one option. Returns `None` for an unknown key, and describes the right form of a wrong value.
    pub fn set(&mut self, key: &str, value: &str) -> Option<Result<(), String>> {
        let value = value.trim();
        let id = || {
            let id = value.parse().ok().filter(|id| *id < u32::MAX);
            id.ok_or_else(|| "a number such as \"1000\"".to_owned())
        };
        Some(match key {
            "copies" => (value.parse().ok())
                .filter(|count| (1..=COPIES_MAX).contains(count))
                .map(|count| self.copies = Some(count))
                .ok_or_else(|| format!("a number from 1 to {COPIES_MAX}")),
            "mode" => mode(value)
                .map(|mode| self.mode = Some(mode))
                .ok_or_else(|| "an octal mode in quotes, such as \"0770\"".to_owned()),
            "uid" => id().map(|id| self.uid = Some(id)),
            "gid" => id().map(|id| self.gid = Some(id)),
            _ => return None,
        })
    }
}

/// YAML turns an unquoted 0777 into 511. Such a number is refused if its owner has more rights as a decimal.
fn mode(text: &str) -> Option<u16> {
    let read = |radix| {
        u16::from_str_radix(text, radix)
            .ok()
            .filter(|mode| *mode <= 0o7777)
    };
    let decimal = read(10).filter(|_| !text.starts_with('0')).unwrap_or(0);
    read(8).filter(|octal| octal & 0o700 >= decimal & 0o700)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mode_that_yaml_has_made_decimal_is_refused() {
        for wanted in (0o700..=0o7777).filter(|mode| mode & 0o700 == 0o700) {
            assert_eq!(mode(&wanted.to_string()), None, "{wanted:o}");
            assert_eq!(mode(&format!("{wanted:o}")), Some(wanted));
        }
        assert_eq!(mode("0511"), Some(0o511));
    }
}
