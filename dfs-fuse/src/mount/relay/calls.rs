//! Answers one user's relayed requests, after the permission checks that the kernel would make.
//!
//! Inode ids are easy to guess, so a request may name only inodes that its link has found by path.

use super::user::{READ, SEARCH, User, WRITE};
use bytes::Bytes;
use dfs_client::Dfs;
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    error::FsError,
    id::InodeId,
    service::{
        AdminClient, AdminRequest, AdminResponse, Snapshots, Status, UndoRequest, UndoState,
    },
    view::{Cookie, Listing},
};
use parking_lot::Mutex;
use std::{collections::HashSet, io::ErrorKind};
use tarpc::{ServerError, client::RpcError, context::Context};

/// Maximum inodes that one link may find.
const FOUND_MAX: usize = 100_000;
/// The longest path, in bytes (PATH_MAX).
const PATH_BYTES_MAX: u32 = 4096;

/// The state of one link.
pub(super) struct Calls {
    dfs: Dfs,
    /// The link to the master, or the reason why there is none.
    master: Result<AdminClient, FsError>,
    user: User,
    /// The inodes found that the user may read.
    readable: Mutex<HashSet<InodeId>>,
}

impl Calls {
    pub(super) fn new(dfs: Dfs, master: Result<AdminClient, FsError>, user: User) -> Calls {
        let readable = Mutex::default();
        Calls {
            dfs,
            master,
            user,
            readable,
        }
    }

    /// Answers a request.
    pub(super) async fn answer(
        &self,
        context: Context,
        request: AdminRequest,
    ) -> Result<AdminResponse, ServerError> {
        use {AdminRequest as Call, AdminResponse as To};
        Ok(match request {
            Call::Status {} => To::Status(self.status(context).await),
            Call::Find { path } => To::Find(self.find(context, path).await),
            Call::List {
                inode,
                after,
                limit,
            } => To::List(self.list(context, inode, (after, limit)).await),
            Call::Layout { inode, from } => To::Layout(
                self.read(inode, |master| master.layout(context, inode, from))
                    .await,
            ),
            Call::Target { inode } => To::Target(
                self.read(inode, |master| master.target(context, inode))
                    .await,
            ),
            Call::QuotasOf { inode } => To::QuotasOf(
                self.read(inode, |master| master.quotas_of(context, inode))
                    .await,
            ),
            Call::Snapshots {} => To::Snapshots(self.snapshots(context).await),
            Call::History { subject, after } => To::History(
                self.read(subject.directory, |master| {
                    master.history(context, subject, after)
                })
                .await,
            ),
            Call::Undo { request } => To::Undo(self.undo(context, request).await),
            _ => {
                let why = "a mount does not relay this request".to_owned();
                return Err(ServerError::new(ErrorKind::PermissionDenied, why));
            }
        })
    }

    fn master(&self) -> Result<&AdminClient, FsError> {
        self.master.as_ref().map_err(FsError::clone)
    }

    async fn status(&self, context: Context) -> Result<Status, FsError> {
        let mut status = relayed(self.master()?.status(context).await)?;
        status.reduce_to_health();
        Ok(status)
    }

    async fn snapshots(&self, context: Context) -> Result<Snapshots, FsError> {
        relayed(self.master()?.snapshots(context).await)
    }

    /// Starts or polls an undo in a directory that the user may write. The master checks the rest.
    async fn undo(&self, context: Context, mut request: UndoRequest) -> Result<UndoState, FsError> {
        let directory = request.subject.directory;
        if !self.readable.lock().contains(&directory) {
            return Err(denied());
        }
        let attr = self.dfs.getattr(directory).await;
        let attr = attr.map_err(|error| FsError::Unavailable(error.to_string()))?;
        if self.user.is_read_only() || !self.may(WRITE | SEARCH, &attr).await? {
            let why = "an undo needs permission to write the directory through this mount";
            return Err(FsError::Denied(why.to_owned()));
        }
        request.user = Some(self.user.uid()).filter(|uid| *uid != 0);
        // The user's id in the token keeps the reports of other users apart.
        request.token = request.token << 32 | u64::from(self.user.uid());
        relayed(self.master()?.undo(context, request).await)
    }

    /// Resolves a path whose directories the user may search.
    async fn find(&self, context: Context, path: Bytes) -> Result<Attr, FsError> {
        if path.len() > PATH_BYTES_MAX as usize {
            return Err(FsError::TooLong(PATH_BYTES_MAX));
        }
        for name in (1..path.len()).filter(|at| path[at - 1] == b'/' && path[*at] != b'/') {
            let above = relayed(self.master()?.find(context, path.slice(..name)).await)?;
            if above.kind == FileKind::Directory && !self.may(SEARCH, &above).await? {
                return Err(denied());
            }
        }
        let attr = relayed(self.master()?.find(context, path).await)?;
        let wanted = match attr.kind {
            FileKind::Directory => READ | SEARCH,
            _ => READ,
        };
        if self.may(wanted, &attr).await? {
            self.allow(attr.inode);
        }
        Ok(attr)
    }

    async fn list(
        &self,
        context: Context,
        inode: InodeId,
        (after, limit): (Cookie, u32),
    ) -> Result<Listing, FsError> {
        let page = self.read(inode, |master| master.list(context, inode, after, limit));
        let page = page.await?;
        let entries = page.entries.iter();
        let links = entries.filter(|entry| entry.kind == FileKind::Symlink);
        links.for_each(|link| self.allow(link.inode));
        Ok(page)
    }

    /// Makes a call about an inode if the user may read it.
    async fn read<'a, T, Reply: Future<Output = Result<Result<T, FsError>, RpcError>>>(
        &'a self,
        inode: InodeId,
        call: impl FnOnce(&'a AdminClient) -> Reply,
    ) -> Result<T, FsError> {
        if !self.readable.lock().contains(&inode) {
            return Err(denied());
        }
        relayed(call(self.master()?).await)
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
