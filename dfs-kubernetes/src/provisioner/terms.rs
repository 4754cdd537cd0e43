//! Reads the terms of a volume from its claim and class. Pure.

use crate::{
    cluster::mount_flags,
    error::{Error, refuse},
};
use dfs_proto::{name::Name, time::Timestamp};
use k8s_openapi::api::storage::v1::StorageClass;
use nix::mount::MsFlags;
use std::num::NonZeroU64;

/// The parameters of a class.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Terms {
    pub(super) directory: dfs_host::volume::Terms,
    pub(super) inodes: Option<u64>,
}

impl Terms {
    pub(super) fn of(class: &StorageClass) -> Result<Terms, Error> {
        require_enforceable(class.mount_options.as_deref())?;
        let mut terms = Terms::default();
        for (key, value) in class.parameters.iter().flatten() {
            let wrong = |remedy: &str| {
                Error::Refused(format!(
                    "the StorageClass has the parameter {key:?}: {value:?}; create it again {remedy}"
                ))
            };
            match terms.directory.set(key, value) {
                Some(read) => read.map_err(|form| wrong(&format!("with {form}")))?,
                None if key == "inodes" => {
                    let count = quantity(value.trim());
                    terms.inodes =
                        Some(count.map_err(|_| wrong("with a number such as \"100000\""))?)
                }
                None => return Err(wrong("with only copies, inodes, mode, uid and gid")),
            }
        }
        Ok(terms)
    }
}

/// Refuses the mount options that a container could escape.
pub(super) fn require_enforceable(options: Option<&[String]>) -> Result<(), Error> {
    match mount_flags(options.unwrap_or_default())?.contains(MsFlags::MS_NOEXEC) {
        true => refuse(
            "remove the mount option noexec: runc 1.2 and newer clear it, so it protects nothing",
        ),
        false => Ok(()),
    }
}

/// The kubelet passes on only the first access mode, so the widest one comes first.
pub(super) fn writable_first(modes: Option<&[String]>) -> Vec<String> {
    let mut modes = modes.unwrap_or_default().to_vec();
    modes.sort_by_key(|mode| (mode == "ReadOnlyMany", mode != "ReadWriteMany"));
    modes
}

/// Reads a positive quantity of Kubernetes, and rounds it up.
pub(super) fn quantity(text: &str) -> Result<u64, Error> {
    let read = || {
        let (number, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let power = |suffixes: &[&str]| {
            (0..)
                .zip(suffixes)
                .find(|(_, known)| **known == suffix)
                .map(|(power, _)| power)
        };
        let thousandths = match (
            power(&["m", "", "k", "M", "G", "T", "P", "E"]),
            power(&["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]),
        ) {
            (Some(power), _) => 1000_u128.pow(power),
            (_, Some(power)) => 1024_u128.pow(power) * 1000,
            _ => 10_u128
                .checked_pow(suffix.strip_prefix(['e', 'E'])?.parse().ok()?)?
                .checked_mul(1000)?,
        };
        let scaled = [whole, fraction]
            .concat()
            .parse::<u128>()
            .ok()?
            .checked_mul(thousandths)?;
        NonZeroU64::new(
            scaled
                .div_ceil(10_u128.checked_pow(u32::try_from(fraction.len() + 3).ok()?)?)
                .try_into()
                .ok()?,
        )
    };
    read().map_or_else(
        || {
            refuse(format!(
                "{text:?} is not a size below 16Ei; write it like 10Gi"
            ))
        },
        |size| Ok(size.get()),
    )
}

/// The name of a claim's directory. A long one is shortened before the UID.
pub(super) fn directory(namespace: &str, claim: &str, uid: &str) -> Result<Name, Error> {
    let room = 254_usize.saturating_sub(uid.len());
    Ok(Name::new(
        format!("{:.room$}.{uid}", format!("{namespace}.{claim}")).as_bytes(),
    )?)
}

/// Reads the annotation `dfs/at` as the end of its second.
pub(super) fn moment(text: &str, now: Timestamp) -> Result<Timestamp, Error> {
    match chrono::DateTime::parse_from_rfc3339(text.trim()).map(|time| time.timestamp()) {
        Ok(seconds) if seconds <= now.seconds => Ok(Timestamp {
            seconds,
            nanos: 999_999_999,
        }),
        _ => refuse(format!(
            "the annotation dfs/at is {text:?}; write a past time like 2026-12-24T18:00:00Z"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_read_in_each_notation() {
        for (text, size) in [
            ("1Gi", 1 << 30),
            ("1.5Ki", 1536),
            ("2G", 2_000_000_000),
            ("12e6", 12_000_000),
            ("1288490188800m", 1_288_490_189),
            ("7", 7),
        ] {
            assert_eq!(quantity(text).unwrap(), size);
        }
        assert!(
            ["", "0", "-1", "1GB", "16Ei", "1e99"]
                .iter()
                .all(|text| quantity(text).is_err())
        );
    }

    #[test]
    fn a_long_name_retains_its_uid() {
        let name = directory("web", &"x".repeat(253), "1234")
            .unwrap()
            .to_string();
        assert!(name.len() == 255 && name.starts_with("web.x") && name.ends_with("x.1234"));
    }

    #[test]
    fn a_wrong_parameter_is_refused() {
        let read = |key: &str, value: &str| {
            Terms::of(&StorageClass {
                parameters: Some([(key.into(), value.into())].into()),
                ..Default::default()
            })
        };
        assert_eq!(read("mode", " 2770").unwrap().directory.mode, Some(0o2770));
        assert_eq!(read("gid", "50").unwrap().directory.gid, Some(50));
        for (key, value) in [
            ("mode", "999"),
            ("copies", "99"),
            ("inodes", "many"),
            ("replicas", "2"),
            ("uid", "ann"),
            ("gid", "4294967295"),
        ] {
            assert!(read(key, value).unwrap_err().to_string().contains(key));
        }
    }
}
