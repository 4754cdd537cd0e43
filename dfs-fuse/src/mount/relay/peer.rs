//! The user at the other end of a relay socket.

use crate::top;
use dfs_host::procfs;
use dfs_proto::service::User;
use nix::sys::{
    stat::{major, minor},
    statvfs::{FsFlags, fstatvfs},
};
use std::{fs, io, os::unix::fs::MetadataExt, path::Path};
use tokio::net::unix::UCred;

/// A user that can enter the mount.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) user: User,
    /// Whether the user sees only read-only mounts of the device.
    pub(super) is_read_only: bool,
}

impl Peer {
    /// Identifies a socket's peer. Fails unless it can enter the mount of `device` on `point`.
    /// Returns `None` for a peer in another PID namespace, or behind `hidepid`.
    pub(super) fn of(peer: UCred, device: &str, point: &Path) -> io::Result<Option<Peer>> {
        let pid = peer.pid().unwrap_or(0);
        let Some(status) = procfs::read(pid, "status") else {
            return Ok(None);
        };
        // The pid may have been reused, or may now run a set-user-id program.
        if numbers(&status, "Uid") != [peer.uid(); 4] {
            return Err(io::Error::other("the process has changed its user"));
        }
        let mut found = Peer {
            user: credentials(peer, numbers(&status, "Groups")),
            is_read_only: true,
        };
        // A container may share the network namespace, and with it the socket, but not the mount.
        let mounts = fs::read(format!("/proc/{pid}/mountinfo"))?;
        let mounts = String::from_utf8_lossy(&mounts);
        let mut reaches = found.is_served(&mounts, device);
        let is_writable = |line: &&str| !line.split([' ', ',']).any(|option| option == "ro");
        let mut writable = mounts.lines().filter(is_writable);
        found.is_read_only = !writable.any(|line| found.is_served(line, device));
        for directory in point.ancestors().skip(1) {
            let above = fs::metadata(directory)?;
            let mode = (above.mode() & 0o777) as u16;
            reaches &= found
                .user
                .may(User::SEARCH, (above.uid(), above.gid(), mode), &[]);
        }
        match reaches {
            true => Ok(Some(found)),
            false => Err(io::Error::other("the user cannot enter the mount")),
        }
    }

    /// Identifies a peer that has sent `root`. Fails unless that is the root of the mount of
    /// `device`, and the mount admits the peer.
    pub(super) fn holding(
        peer: UCred,
        groups: Vec<u32>,
        root: fs::File,
        device: &str,
    ) -> io::Result<Peer> {
        let found = root.metadata()?;
        let on = format!("{}:{}", major(found.dev()), minor(found.dev()));
        if on != device || found.ino() != top::get().0 {
            return Err(io::Error::other("the descriptor is not the mount's root"));
        }
        let user = Peer {
            user: credentials(peer, groups),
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
        let own = format!("user_id={}", self.user.uid);
        mounts.lines().any(|line| {
            let mut options = line.rsplit(' ').next().unwrap_or_default().split(',');
            line.split(' ').skip(2).take(2).eq([device, "/"])
                && options.any(|option| option == "allow_other" || option == own)
        })
    }
}

fn credentials(peer: UCred, groups: Vec<u32>) -> User {
    let (uid, gid) = (peer.uid(), peer.gid());
    User { uid, gid, groups }
}

/// Returns the numbers of one line of proc_pid_status(5).
fn numbers(status: &str, label: &str) -> Vec<u32> {
    let words = procfs::status_field(status, label).split_whitespace();
    words.filter_map(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> Peer {
        let user = User {
            uid: 7,
            ..User::default()
        };
        let is_read_only = false;
        Peer { user, is_read_only }
    }

    #[test]
    fn a_private_or_partial_mount_serves_no_other_user() {
        let served = |root, options| {
            let line = format!("40 23 0:50 {root} /mnt rw - fuse.dfs dfs@a:1 rw,{options}\n");
            peer().is_served(&line, "0:50")
        };
        assert!(served("/", "user_id=0,allow_other") && served("/", "user_id=7"));
        assert!(!served("/", "user_id=77") && !served("/www", "user_id=0,allow_other"));
    }
}
