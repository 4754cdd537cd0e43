//! The parts that the volume drivers for Kubernetes and for Docker share: a volume's options, and its
//! ownership.
//!
//! Each call about ownership asks the mount that has the path `mount`, and blocks while the cluster is away.
//! `None` means that the mount or a master runs the previous release.

use crate::report::printable;
use dfs_proto::{
    block::COPIES_MAX,
    id::InodeId,
    volume::{Force, Standing, TENURES_MAX, Tenure, VOLUME_XATTR, VolumeCall},
};
use rustix::{fs::getxattr, io::Errno};
use std::{io, path::Path};

/// The largest value of an extended attribute.
const VALUE_BYTES_MAX: usize = 64 << 10;

fn call(mount: &Path, call: VolumeCall) -> io::Result<Option<Vec<Tenure>>> {
    let name = format!("{VOLUME_XATTR}{}", serde_json::to_string(&call)?);
    let mut value = vec![0; VALUE_BYTES_MAX];
    let length = match getxattr(mount, name, &mut value[..]) {
        Err(Errno::NODATA) => return Ok(None),
        length => length?,
    };
    let answer: Result<_, String> =
        postcard::from_bytes(&value[..length]).map_err(io::Error::other)?;
    answer.map(Some).map_err(io::Error::other)
}

/// Makes a call about one volume.
pub fn ask(mount: &Path, about: VolumeCall) -> io::Result<Option<Tenure>> {
    Ok(call(mount, about)?.and_then(|mut all| all.pop()))
}

/// The volumes that the mount owns or has lost.
pub fn held(mount: &Path) -> io::Result<Option<Vec<Tenure>>> {
    let mut all = Vec::<Tenure>::new();
    loop {
        let after = all.last().map_or(InodeId(0), |last| last.volume);
        let Some(page) = call(mount, VolumeCall::List(after))? else {
            return Ok(None);
        };
        let is_last = page.len() < TENURES_MAX;
        all.extend(page);
        if is_last {
            return Ok(Some(all));
        }
    }
}

/// Claims a volume. Returns the reason why no container of this machine may get it.
pub fn claim(mount: &Path, volume: InodeId, force: Force) -> io::Result<Option<String>> {
    Ok(ask(mount, VolumeCall::Claim(volume, force))?
        .as_ref()
        .and_then(refusal))
}

/// Says why a mount with this tenure may not use the volume.
pub fn refusal(tenure: &Tenure) -> Option<String> {
    let other = (tenure.moved_to.as_ref()).map_or(
        "another mount with this machine's name".to_owned(),
        |host| printable(host.as_bytes()),
    );
    match tenure.standing {
        Standing::Foreign => Some(format!("the volume belongs to {other}")),
        Standing::Lost => Some(format!(
            "the volume has moved to {other}, and its containers on this machine must stop first"
        )),
        Standing::Plain | Standing::Shared | Standing::Free | Standing::Owned => None,
    }
}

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
