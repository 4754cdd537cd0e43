//! Maps paths to dfs mounts.
//!
//! Only [`snapdir`] accesses a dfs mount, so a dead mount blocks no other function here.

pub(crate) mod ask;
pub(crate) mod relay;
pub(crate) mod umount;

use super::failure::{Failure, machine};
use dfs_proto::{
    mount::{SNAPDIR, SNAPDIR_XATTR},
    name::NAME_BYTES_MAX,
};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io::{self},
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Component, Path, PathBuf},
};

pub(crate) use ask::{State, ask};
pub(crate) use dfs_host::{
    clusters,
    procfs::mounts::{Mount, all, mount_of},
};

/// Maximum number of symbolic links followed in one path.
const LINKS_MAX: u32 = 40;

/// All mounts, for a decision that an unreadable table would falsify.
pub(crate) fn table() -> Result<Vec<Mount>, Failure> {
    all().map_err(machine("read the table of mounts"))
}

/// A mount's name for the directory of snapshots. The mount answers without the master.
pub(crate) fn snapdir(point: &Path) -> OsString {
    let mut name = [0; NAME_BYTES_MAX];
    match rustix::fs::getxattr(point, SNAPDIR_XATTR, &mut name[..]) {
        Ok(len @ 1..) => OsString::from_vec(name[..len].to_vec()),
        _ => SNAPDIR.into(),
    }
}

/// Resolves an absolute path to a dfs mount and a path in its file system, if it leads into one.
///
/// Links outside the mount are followed with `read_link`. Inside the mount nothing is accessed, and
/// `..` is resolved lexically.
pub(crate) fn enter<'a>(
    path: &Path,
    mounts: &'a [Mount],
    read_link: impl Fn(&Path) -> Option<PathBuf>,
) -> Option<(&'a Mount, PathBuf)> {
    let mut ahead: Vec<OsString> = parts(path);
    let mut at = PathBuf::from("/");
    let mut links = 0;
    while let Some(part) = ahead.pop() {
        match part.as_bytes() {
            b".." => {
                at.pop();
                continue;
            }
            _ => at.push(&part),
        }
        if ours(&at, mounts).is_some() {
            continue;
        }
        if let Some(target) = read_link(&at) {
            links += 1;
            if links > LINKS_MAX {
                return None;
            }
            at.pop();
            if target.is_absolute() {
                at = PathBuf::from("/");
            }
            ahead.extend(parts(&target));
        }
    }
    let mount = ours(&at, mounts)?;
    let below = at.strip_prefix(&mount.point).ok()?;
    Some((mount, mount.top().join(below)))
}

fn ours<'a>(path: &Path, mounts: &'a [Mount]) -> Option<&'a Mount> {
    mount_of(path, mounts).filter(|mount| mount.master.is_some())
}

/// Returns a path's components, including `..`, in reverse order.
fn parts(path: &Path) -> Vec<OsString> {
    let part = |component: Component<'_>| match component {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        _ => None,
    };
    path.components().rev().filter_map(part).collect()
}

/// Makes all changes of a directory's mount durable.
pub(crate) fn sync(dir: &Path) -> io::Result<()> {
    let dir = File::open(dir)?;
    // The kernel first writes back the dirty pages of mappings.
    let written = nix::unistd::syncfs(&dir);
    dfs_host::disk::sync_mount(&dir)?;
    Ok(written?)
}

/// The mount that contains `dir`, or all of them without their bind mounts.
pub(crate) fn chosen(dir: Option<&Path>) -> Result<Vec<Mount>, Failure> {
    let mut all = all().map_err(machine("read the mounts of this machine"))?;
    let Some(dir) = dir else {
        let mut devices = BTreeSet::new();
        all.retain(|mount| mount.master.is_some() && devices.insert(mount.device.clone()));
        return Ok(all);
    };
    let absolute = std::path::absolute(dir).unwrap_or_default();
    let entered = enter(&absolute, &all, |at| fs::read_link(at).ok());
    Ok(vec![
        entered
            .ok_or_else(|| Failure::NoMount(dir.to_owned()))?
            .0
            .clone(),
    ])
}

#[cfg(test)]
pub(crate) mod tests {

    use super::*;

    const MOUNTINFO: &[u8] = b"\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
30 22 0:41 / /mnt/dfs rw,nosuid - fuse.dfs dfs@10.0.0.1:7400 rw,user_id=0
31 22 0:42 / /mnt/my\\040files rw - fuse.dfs dfs@127.0.0.1:7401 rw
32 22 0:41 /sub /srv rw - fuse.dfs dfs@10.0.0.1:7400 rw
33 30 0:43 / /mnt/dfs/over rw shared:5 master:2 - tmpfs tmpfs rw
34 22 0:44 / /mnt/other rw - fuse.sshfs dfs@nobody rw

";

    fn find(path: &str) -> Option<(String, String)> {
        let mounts = dfs_host::procfs::mounts::parse(MOUNTINFO);
        let links = |at: &Path| match at.to_str()? {
            "/home/ann/link" => Some(PathBuf::from("/mnt/dfs/a")),
            "/home/ann/up" => Some(PathBuf::from("../../mnt")),
            "/home/ann/loop" => Some(PathBuf::from("loop")),
            "/mnt/dfs/over" | "/mnt/dfs/over/x" => None,
            inside if inside.starts_with("/mnt/dfs/") => panic!("touched {inside}"),
            _ => None,
        };
        let (mount, path) = enter(Path::new(path), &mounts, links)?;
        Some((mount.master.clone()?, path.to_str()?.to_owned()))
    }

    fn at(master: &str, path: &str) -> Option<(String, String)> {
        Some((master.to_owned(), path.to_owned()))
    }

    #[test]
    fn paths_below_a_mount_are_found() {
        assert_eq!(find("/mnt/dfs"), at("10.0.0.1:7400", "/"));
        assert_eq!(find("/mnt/dfs/a/./b//c"), at("10.0.0.1:7400", "/a/b/c"));
        assert_eq!(find("/mnt/my files/x"), at("127.0.0.1:7401", "/x"));
        assert_eq!(find("/srv/x"), at("10.0.0.1:7400", "/sub/x"));
    }

    #[test]
    fn paths_outside_dfs_mounts_are_not_found() {
        for path in ["/", "/mnt", "/mnt/dfsx", "/mnt/other/x", "/mnt/dfs/over/x"] {
            assert_eq!(find(path), None, "{path}");
        }
    }

    #[test]
    fn links_are_followed_only_outside_the_mount() {
        assert_eq!(find("/home/ann/link/b"), at("10.0.0.1:7400", "/a/b"));
        assert_eq!(find("/home/ann/up/dfs/b/../c"), at("10.0.0.1:7400", "/c"));
        assert_eq!(find("/mnt/dfs/../dfs/x"), at("10.0.0.1:7400", "/x"));
        assert_eq!(find("/home/ann/loop/x"), None);
    }
}
