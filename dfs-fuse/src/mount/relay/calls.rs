//! Forwards one user's requests under that user's name, after the permission checks that the kernel would make.
//!
//! Inode ids are easy to guess, so a request may name only inodes that its link has found by path.

use crate::{ids, top};
use bytes::Bytes;
use dfs_client::Dfs;
use dfs_host::{
    admin_calls::{self, Use},
    procfs,
};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    error::FsError,
    id::InodeId,
    mount::TRANSLATES_IDS,
    service::{AdminClient, AdminRequest, AdminResponse, Clearance, User},
    wire::Forwarder,
};
use nix::sys::{
    stat::{major, minor},
    statvfs::{FsFlags, fstatvfs},
};
use parking_lot::Mutex;
use std::{
    collections::HashSet,
    fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::Path,
};
use tarpc::{ServerError, client::RpcError, context::Context};
use tokio::net::unix::UCred;

/// Maximum inodes that one link may find.
const FOUND_MAX: usize = 100_000;
/// The longest path, in bytes (PATH_MAX).
const PATH_BYTES_MAX: u32 = 4096;

/// The state of one link.
pub(super) struct Calls {
    dfs: Dfs,
    /// The link to the master, or the reason why there is none.
    master: Result<Forwarder, FsError>,
    peer: Peer,
    /// The peer's ids in the cluster.
    user: User,
    /// The inodes found that the user may read.
    readable: Mutex<HashSet<InodeId>>,
}

impl Calls {
    pub(super) fn new(dfs: Dfs, master: Result<Forwarder, FsError>, peer: Peer) -> Calls {
        let (readable, mut user) = (Mutex::default(), ids::credentials(&peer.user));
        if user.uid == 0 && dfs.squashes_root() {
            user.squash();
        }
        Calls {
            user,
            dfs,
            master,
            peer,
            readable,
        }
    }

    /// Answers a request.
    pub(super) async fn answer(
        &self,
        context: Context,
        mut request: AdminRequest,
    ) -> Result<AdminResponse, ServerError> {
        if !admin_calls::row(&mut request).is_relayed {
            let why = "a mount does not relay this request".to_owned();
            return Err(ServerError::new(ErrorKind::PermissionDenied, why));
        }
        let refusal = admin_calls::refusal(&request);
        let mut reply = self.forward(context, request).await.unwrap_or_else(refusal);
        // A user sees no more than a client, whatever the identity of the mount.
        admin_calls::reduce_to_health(&mut reply);
        Ok(reply)
    }

    async fn forward(
        &self,
        context: Context,
        mut request: AdminRequest,
    ) -> Result<AdminResponse, FsError> {
        use {AdminRequest as Call, AdminResponse as To};
        self.admit(&mut request).await?;
        let by_owner = matches!(&request, Call::Usage { request, .. } if request.by_owner);
        // Only this call has the labels that mark private alarms. It serves a command that is_previous.
        let condition = async || relayed(self.master()?.condition(context, false).await);
        let mut reply = match request {
            Call::Find { path } => To::Find(self.find(context, path).await),
            Call::Status {} => To::Status(Ok(condition().await?.status)),
            Call::Fleet {} => To::Fleet(Ok(condition().await?.fleet)),
            other => relayed(self.master.clone()?.call(context, other).await.map(Ok))?,
        };
        match &mut reply {
            To::List(Ok(page)) => {
                for entry in &mut page.entries {
                    entry.attr.iter_mut().for_each(ids::swap_owner);
                    if entry.kind == FileKind::Symlink {
                        self.allow(entry.inode);
                    }
                }
            }
            To::Usage(Ok(part)) if by_owner => {
                let linked = part.linked.iter_mut().map(|(_, owner, _)| owner);
                for owner in linked.chain(part.sums.iter_mut().map(|(owner, _)| owner)) {
                    *owner = u32::try_from(*owner).map_or(*owner, |uid| ids::user(uid).into());
                }
            }
            _ => {}
        }
        Ok(reply)
    }

    /// Checks the inodes of a request, and puts the link's user in place of the one that it states.
    async fn admit(&self, request: &mut AdminRequest) -> Result<(), FsError> {
        admin_calls::narrow(request, Clearance::Client);
        let row = admin_calls::row(request);
        if row.is_retired {
            return Err(admin_calls::too_old());
        }
        if let Some(asker) = row.asker {
            (asker.user, asker.is_privileged) = (self.user.clone(), self.user.uid == 0);
        }
        if let Some(token) = row.token {
            *token = *token << 32 | u64::from(self.peer.user.uid);
        }
        for (&mut inode, how) in row.inodes {
            if !self.readable.lock().contains(&inode) {
                return Err(denied());
            }
            match how {
                Use::Erase if self.peer.is_read_only => {
                    return Err(FsError::ReadOnly("the mount is read-only".to_owned()));
                }
                Use::Write => self.check_writable(inode).await?,
                Use::Stat | Use::Read | Use::Erase => {}
            }
        }
        Ok(())
    }

    async fn check_writable(&self, directory: InodeId) -> Result<(), FsError> {
        let attr = self.dfs.getattr(directory).await;
        let attr = attr.map_err(|error| FsError::Unavailable(error.to_string()))?;
        if self.peer.is_read_only || !self.may(User::WRITE | User::SEARCH, &attr).await? {
            let why = "an undo or clone needs permission to write its directory through this mount";
            return Err(FsError::Denied(why.to_owned()));
        }
        Ok(())
    }

    fn master(&self) -> Result<AdminClient, FsError> {
        self.master.clone().map(AdminClient::from)
    }

    /// Resolves a path whose directories the user may search.
    async fn find(&self, context: Context, path: Bytes) -> Result<Attr, FsError> {
        if path == TRANSLATES_IDS {
            return match ids::are_mapped() || self.user != self.peer.user {
                true => relayed(self.master()?.find(context, "/".into()).await),
                false => Err(FsError::NotFound),
            };
        }
        if path.len() > PATH_BYTES_MAX as usize {
            return Err(FsError::TooLong(PATH_BYTES_MAX));
        }
        for name in (1..path.len()).filter(|at| path[at - 1] == b'/' && path[*at] != b'/') {
            let above = relayed(self.master()?.find(context, path.slice(..name)).await)?;
            if above.kind == FileKind::Directory && !self.may(User::SEARCH, &above).await? {
                return Err(denied());
            }
        }
        let mut attr = relayed(self.master()?.find(context, path).await)?;
        let wanted = match attr.kind {
            FileKind::Directory => User::READ | User::SEARCH,
            _ => User::READ,
        };
        if self.may(wanted, &attr).await? {
            self.allow(attr.inode);
        }
        ids::swap_owner(&mut attr);
        Ok(attr)
    }

    fn allow(&self, inode: InodeId) {
        let mut readable = self.readable.lock();
        if readable.len() < FOUND_MAX {
            readable.insert(inode);
        }
    }

    async fn may(&self, wanted: u16, attr: &Attr) -> Result<bool, FsError> {
        let acl = match attr.acls.access {
            true => self.dfs.acl(attr.inode, AclKind::Access).await,
            false => Ok(None),
        };
        let acl = acl.map_err(|error| FsError::Unavailable(error.to_string()))?;
        let acl = acl.map(|acl| acl.bytes).unwrap_or_default();
        Ok(self.user.may(wanted, (attr.uid, attr.gid, attr.mode), &acl))
    }
}

fn relayed<T>(reply: Result<Result<T, FsError>, RpcError>) -> Result<T, FsError> {
    reply.map_err(|error| FsError::Unavailable(error.to_string()))?
}

fn denied() -> FsError {
    FsError::Denied("this user may not read it".to_owned())
}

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
