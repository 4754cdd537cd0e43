//! Parses the mount table (proc_pid_mountinfo(5)). Reading it never accesses a mount.

use dfs_proto::mount::{masters_of, split_source, with_ports};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

/// The type of a dfs mount: FUSE, of the subtype dfs.
pub const FSTYPE: &str = "fuse.dfs";

/// A mount of this machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// The mount point.
    pub point: PathBuf,
    /// Its device number, `major:minor`.
    pub device: String,
    /// The mounted subtree: `/` except for a bind mount.
    pub root: PathBuf,
    /// The master's addresses, for a dfs mount.
    pub master: Option<String>,
    /// The mounting user, for a FUSE mount.
    pub user: Option<u32>,
    /// The file system type.
    pub fstype: String,
    /// The device or server that is mounted.
    pub source: String,
    /// The options of this mount point, such as `ro`, with commas between them.
    pub options: String,
    /// Whether the file system itself is read-only, whatever the options of this mount point say.
    pub is_read_only: bool,
}

impl Mount {
    /// The subdirectory that the source of a dfs mount names.
    pub fn subdir(&self) -> Option<PathBuf> {
        let path = PathBuf::from_iter(Path::new(split_source(&masters_of(&self.source)).1?));
        path.parent().is_some().then_some(path)
    }

    /// The path in dfs that the mount point shows.
    pub fn top(&self) -> PathBuf {
        let mut top = self.subdir().unwrap_or_else(|| "/".into());
        top.extend(self.root.iter().skip(1));
        top
    }

    /// Returns the fusectl directory of a FUSE mount.
    pub fn connection(&self) -> PathBuf {
        let minor = self.device.rsplit(':').next().unwrap_or_default();
        Path::new("/sys/fs/fuse/connections").join(minor)
    }
}

/// Returns all mounts of this machine, oldest first.
pub fn all() -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read("/proc/self/mountinfo")?))
}

/// Returns the mounts of each mount namespace that has a process which this user may inspect.
pub fn of_all_namespaces() -> impl Iterator<Item = Mount> {
    let mut seen = BTreeSet::new();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .map(|process| process.path())
        .filter(move |process| {
            fs::read_link(process.join("ns/mnt")).is_ok_and(|own| seen.insert(own))
        })
        .flat_map(|process| parse(&fs::read(process.join("mountinfo")).unwrap_or_default()))
}

/// Parses a mount table, and skips malformed lines.
pub fn parse(mountinfo: &[u8]) -> Vec<Mount> {
    mountinfo.split(|b| *b == b'\n').filter_map(mount).collect()
}

/// One line: id, parent, device, root, point, options, any number of fields, `-`, type, source.
fn mount(line: &[u8]) -> Option<Mount> {
    let fields: Vec<&[u8]> = line.split(|b| *b == b' ').collect();
    let dash = fields.iter().position(|field| *field == b"-")?;
    let (kind, source) = (fields.get(dash + 1)?, fields.get(dash + 2)?);
    let source = unescaped(source);
    let ours = source.to_str().filter(|_| *kind == FSTYPE.as_bytes());
    let options = fields.get(dash + 3).copied().unwrap_or_default();
    let mut options = options.split(|b| *b == b',');
    let is_read_only = options.clone().any(|option| option == b"ro");
    let user = options.find_map(|option| option.strip_prefix(b"user_id="));
    Some(Mount {
        point: unescaped(fields.get(4)?).into(),
        device: String::from_utf8_lossy(fields.get(2)?).into_owned(),
        root: unescaped(fields.get(3)?).into(),
        master: ours.map(|source| with_ports(split_source(&masters_of(source)).0)),
        fstype: String::from_utf8_lossy(kind).into_owned(),
        source: source.to_string_lossy().into_owned(),
        options: String::from_utf8_lossy(fields.get(5)?).into_owned(),
        is_read_only,
        user: user.and_then(|id| std::str::from_utf8(id).ok()?.parse().ok()),
    })
}

/// Decodes the octal escapes of mountinfo.
pub(crate) fn unescaped(field: &[u8]) -> OsString {
    let mut out = Vec::new();
    let mut rest = field;
    while let Some((first, after)) = rest.split_first() {
        let digits = (*first == b'\\').then(|| after.get(..3)).flatten();
        let code = digits.and_then(|d| u8::from_str_radix(std::str::from_utf8(d).ok()?, 8).ok());
        out.push(code.unwrap_or(*first));
        rest = if code.is_some() { &after[3..] } else { after };
    }
    OsString::from_vec(out)
}

/// Returns the mount that contains an absolute, link-free path: the deepest, then the newest.
pub fn mount_of<'a>(path: &Path, mounts: &'a [Mount]) -> Option<&'a Mount> {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

/// Returns the topmost mount on `point`.
pub fn at(point: &Path) -> io::Result<Option<Mount>> {
    Ok(topmost(all()?, point))
}

fn topmost(mounts: Vec<Mount>, point: &Path) -> Option<Mount> {
    mounts.into_iter().rfind(|mount| mount.point == point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topmost_mount_counts_and_blanks_are_unescaped() {
        let table = b"40 23 0:50 / /mnt/a\\040b rw shared:3 - fuse.dfs dfs@[::1]:7400 rw,user_id=0
41 23 0:51 / /mnt/a\\040b rw - tmpfs none rw";
        let top = topmost(parse(table), Path::new("/mnt/a b")).expect("is mounted");
        assert_eq!(
            [top.device, top.fstype, top.source, top.options],
            ["0:51", "tmpfs", "none", "rw"]
        );
        assert_eq!(topmost(parse(table), Path::new("/mnt")), None);
    }

    #[test]
    fn malformed_mountinfo_lines_are_skipped() {
        assert!(parse(b"garbage\n1 2 3 - x\n").is_empty());
        assert_eq!(unescaped(b"a\\134b\\"), OsString::from("a\\b\\"));
    }
}
