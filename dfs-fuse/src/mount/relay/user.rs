//! The user at the other end of a relay socket, and the POSIX permission check for that user.

use dfs_proto::id::InodeId;
use nix::sys::{
    stat::{major, minor},
    statvfs::{FsFlags, fstatvfs},
};
use std::{fs, io, os::unix::fs::MetadataExt, path::Path};
use tokio::net::unix::UCred;

/// The permission to read.
pub(super) const READ: u16 = 0o4;
/// The permission to write.
pub(super) const WRITE: u16 = 0o2;
/// The permission to search a directory.
pub(super) const SEARCH: u16 = 0o1;

// Tags of ACL entries, from linux/posix_acl.h.
const ACL_USER: u16 = 0x02;
const ACL_GROUP_OBJ: u16 = 0x04;
const ACL_GROUP: u16 = 0x08;

/// A user's credentials.
#[derive(Debug)]
pub(super) struct User {
    uid: u32,
    groups: Vec<u32>,
    /// Whether the user sees only read-only mounts of the device.
    is_read_only: bool,
}

impl User {
    /// Identifies a socket's peer. Fails unless it can enter the mount of `device` on `point`.
    /// Returns `None` for a peer in another PID namespace, or behind `hidepid`.
    pub(super) fn of(peer: UCred, device: &str, point: &Path) -> io::Result<Option<User>> {
        let pid = peer.pid().unwrap_or(0);
        let Ok(status) = fs::read(format!("/proc/{pid}/status")) else {
            return Ok(None);
        };
        let status = String::from_utf8_lossy(&status);
        // The pid may have been reused, or may now run a set-user-id program.
        if numbers(&status, "Uid:") != [peer.uid(); 4] {
            return Err(io::Error::other("the process has changed its user"));
        }
        let mut user = User {
            uid: peer.uid(),
            groups: numbers(&status, "Groups:"),
            is_read_only: true,
        };
        user.groups.push(peer.gid());
        // A container may share the network namespace, and with it the socket, but not the mount.
        let mounts = fs::read(format!("/proc/{pid}/mountinfo"))?;
        let mounts = String::from_utf8_lossy(&mounts);
        let mut reaches = user.is_served(&mounts, device);
        let is_writable = |line: &&str| !line.split([' ', ',']).any(|option| option == "ro");
        let mut writable = mounts.lines().filter(is_writable);
        user.is_read_only = !writable.any(|line| user.is_served(line, device));
        for directory in point.ancestors().skip(1) {
            let found = fs::metadata(directory)?;
            let mode = (found.mode() & 0o777) as u16;
            reaches &= user.may(SEARCH, (found.uid(), found.gid(), mode), &[]);
        }
        match reaches {
            true => Ok(Some(user)),
            false => Err(io::Error::other("the user cannot enter the mount")),
        }
    }

    /// Identifies a peer that has sent `root`. Fails unless that is the root of the mount of
    /// `device`, and the mount admits the peer.
    pub(super) fn holding(
        peer: UCred,
        mut groups: Vec<u32>,
        root: fs::File,
        device: &str,
    ) -> io::Result<User> {
        let found = root.metadata()?;
        let on = format!("{}:{}", major(found.dev()), minor(found.dev()));
        if on != device || found.ino() != InodeId::ROOT.0 {
            return Err(io::Error::other("the descriptor is not the mount's root"));
        }
        groups.push(peer.gid());
        let user = User {
            uid: peer.uid(),
            groups,
            is_read_only: fstatvfs(&root)?.flags().contains(FsFlags::ST_RDONLY),
        };
        let mounts = fs::read("/proc/self/mountinfo")?;
        match user.is_served(&String::from_utf8_lossy(&mounts), device) {
            true => Ok(user),
            false => Err(io::Error::other("the user cannot enter the mount")),
        }
    }

    /// Whether a mount table has the root of `device`, in a mount that admits this user.
    fn is_served(&self, mounts: &str, device: &str) -> bool {
        let own = format!("user_id={}", self.uid);
        mounts.lines().any(|line| {
            let mut options = line.rsplit(' ').next().unwrap_or_default().split(',');
            line.split(' ').skip(2).take(2).eq([device, "/"])
                && options.any(|option| option == "allow_other" || option == own)
        })
    }

    /// Whether the user cannot write through the mount.
    pub(super) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// The user's id.
    pub(super) fn uid(&self) -> u32 {
        self.uid
    }

    /// Whether the user has the `wanted` permissions, by the algorithm of acl(5). `acl` is the
    /// access list as an extended attribute, or empty.
    pub(super) fn may(&self, wanted: u16, (uid, gid, mode): (u32, u32, u16), acl: &[u8]) -> bool {
        let grants = |bits: u16| bits & wanted == wanted;
        if self.uid == 0 || self.uid == uid {
            return self.uid == 0 || grants(mode >> 6);
        }
        // The mode's group bits are the mask of a list.
        let mask = mode >> 3;
        let mut by_group = (acl.is_empty() && self.groups.contains(&gid)).then(|| grants(mask));
        let (entries, _) = acl.get(4..).unwrap_or_default().as_chunks::<8>();
        for &[tag, _, bits, _, id @ ..] in entries {
            let (granted, id) = (grants(u16::from(bits) & mask), u32::from_le_bytes(id));
            let group = match u16::from(tag) {
                ACL_USER if id == self.uid => return granted,
                ACL_GROUP_OBJ => gid,
                ACL_GROUP => id,
                _ => continue,
            };
            if self.groups.contains(&group) {
                by_group = by_group.max(Some(granted));
            }
        }
        by_group.unwrap_or(grants(mode))
    }
}

/// Returns the numbers of one line of proc_pid_status(5).
fn numbers(status: &str, label: &str) -> Vec<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix(label));
    let words = line.unwrap_or_default().split_whitespace();
    words.filter_map(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user() -> User {
        User {
            is_read_only: false,
            uid: 7,
            groups: vec![70, 71],
        }
    }

    fn acl(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        let mut bytes = vec![2, 0, 0, 0];
        for (tag, bits, id) in entries {
            bytes.extend([tag.to_le_bytes(), bits.to_le_bytes()].concat());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }

    #[test]
    fn the_first_matching_class_decides() {
        let reads = |file, entries: &[_]| user().may(READ, file, &acl(entries));
        let plain = |file| user().may(READ, file, &[]);
        assert!(plain((7, 0, 0o400)) && plain((0, 71, 0o040)) && plain((0, 0, 0o004)));
        assert!(!plain((7, 0, 0o044)) && !plain((0, 71, 0o404)) && !plain((0, 0, 0o440)));
        assert!(reads((0, 0, 0o640), &[(ACL_USER, 4, 7)]));
        assert!(!reads((0, 0, 0o624), &[(ACL_USER, 4, 7)]));
        assert!(!reads((0, 0, 0o644), &[(ACL_USER, 0, 7)]));
        assert!(!reads((0, 70, 0o644), &[(ACL_GROUP_OBJ, 0, 0)]));
        let two = [(ACL_GROUP_OBJ, 0, 0), (ACL_GROUP, 4, 71)];
        assert!(reads((0, 70, 0o640), &two));
    }

    #[test]
    fn a_private_or_partial_mount_serves_no_other_user() {
        let served = |root, options| {
            let line = format!("40 23 0:50 {root} /mnt rw - fuse.dfs dfs@a:1 rw,{options}\n");
            user().is_served(&line, "0:50")
        };
        assert!(served("/", "user_id=0,allow_other") && served("/", "user_id=7"));
        assert!(!served("/", "user_id=77") && !served("/www", "user_id=0,allow_other"));
    }
}
