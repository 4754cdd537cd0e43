//! Reads what this machine mounts at boot, and whether it is shutting down.

use crate::{
    paths,
    procfs::{self, mounts},
};
use dfs_proto::mount::{SNAPDIR, Starter};
use std::{
    fs,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::LazyLock,
};

/// A number that differs for each boot of a machine.
pub fn id() -> Option<u64> {
    let text = procfs::read("sys/kernel/random", "boot_id")?;
    u64::from_str_radix(text.replace('-', "").get(..16)?, 16).ok()
}

/// A name under which each directory of a mount has its snapshots, for `dfs diff`. No remote visitor can guess it.
pub fn private_snapdir() -> Option<&'static str> {
    static NAME: LazyLock<Option<String>> =
        LazyLock::new(|| Some(format!("{SNAPDIR}-{:016x}", id()?)));
    NAME.as_deref()
}

/// The instance of dfs-mount@.service for a mount point, escaped as by `systemd-escape -p`.
pub fn unit_of(point: &Path) -> String {
    let path = point.strip_prefix("/").unwrap_or(point);
    let escape = |(at, byte): (usize, &u8)| match byte {
        b'/' => "-".to_owned(),
        b'.' if at > 0 => ".".to_owned(),
        b':' | b'_' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let bytes = path.as_os_str().as_bytes().iter().enumerate();
    format!("dfs-mount@{}", String::from_iter(bytes.map(escape)))
}

/// The mount points in a text like /etc/fstab, each with whether a boot mounts it for good.
fn parse_fstab(text: &[u8]) -> Vec<(PathBuf, bool)> {
    let entry = |line: &[u8]| {
        let words = line.split(u8::is_ascii_whitespace);
        let mut fields = words.filter(|word| !word.is_empty());
        fields.next().filter(|source| !source.starts_with(b"#"))?;
        let point = PathBuf::from(mounts::unescaped(fields.next()?));
        let mut options = fields
            .nth(1)
            .unwrap_or_default()
            .split(|byte| *byte == b',');
        let is_optional = options.any(|one| one == b"noauto" || one == b"x-systemd.automount");
        point.is_absolute().then_some((point, !is_optional))
    };
    text.split(|byte| *byte == b'\n')
        .filter_map(entry)
        .collect()
}

fn fstab() -> Vec<(PathBuf, bool)> {
    parse_fstab(&fs::read(paths::rooted("/etc/fstab")).unwrap_or_default())
}

/// The setting that mounts dfs on this point at each boot. Never accesses the point.
pub fn starter(point: &Path) -> Option<Starter> {
    let wants = paths::rooted("/etc/systemd/system/remote-fs.target.wants");
    if wants.join(unit_of(point) + ".service").is_symlink() {
        return Some(Starter::Unit);
    }
    let is_listed = fstab().contains(&(point.to_owned(), true));
    is_listed.then_some(Starter::Fstab)
}

/// The mount point of /etc/fstab at or above an absolute path on which nothing is mounted now.
pub fn bare_above(path: &Path) -> Option<PathBuf> {
    let mounted = mounts::all().ok()?;
    let points = fstab().into_iter().map(|(point, _)| point);
    let mut above = points.filter(|point| path.starts_with(point) && point.parent().is_some());
    above.find(|point| {
        let real = point.canonicalize().unwrap_or_else(|_| point.clone());
        mounted.iter().all(|mount| mount.point != real)
    })
}

/// Whether systemd is shutting this machine down. Blocking.
pub fn is_stopping() -> bool {
    let mut asked = Command::new("systemctl");
    asked.arg("is-system-running").stdin(Stdio::null());
    asked
        .output()
        .is_ok_and(|said| said.stdout.trim_ascii() == b"stopping")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_named_as_systemd_names_it() {
        let unit = unit_of(Path::new("/.a/my-files/b c.d"));
        assert_eq!(unit, r"dfs-mount@\x2ea-my\x2dfiles-b\x20c.d");
    }

    #[test]
    fn comments_swap_and_optional_mounts_are_recognized() {
        let text = b" #a /old x\r\n\nu none swap sw\nd\t/my\\040files/ dfs nofail 0 0\r\nd /b ext4 ro,noauto\r\nd /c";
        let expected = [("/my files", true), ("/b", false), ("/c", true)];
        assert_eq!(
            parse_fstab(text),
            expected.map(|(point, is)| (point.into(), is))
        );
    }
}
