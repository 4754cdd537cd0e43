//! Answers one user's relayed requests, after the permission checks that the kernel would make.
//!
//! Inode ids are easy to guess, so a request may name only inodes that its link has found by path.

use super::peer::Peer;
use crate::ids;
use bytes::Bytes;
use dfs_client::Dfs;
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    error::FsError,
    id::InodeId,
    mount::TRANSLATES_IDS,
    name::Name,
    service::{
        AdminClient, AdminRequest, AdminResponse, Asker, BackupSpace, Clearance, Facts, Forgotten,
        Holders, Occupancy, OffsiteProgress, PastEntries, Removals, Snapshots, Status, Subject,
        UndoAnswer, UndoRequest, User, Wanted,
    },
    view::{Cookie, Listing},
    wire::{
        BACKUP_REVISION, DISKS_REVISION, FACTS_REVISION, GROUP_REVISION, OCCUPANCY_REVISION,
        Revised, USERS_REVISION,
    },
};
use dfs_proto::{
    service::{Condition, DiffPage, DiffRequest, Erased, Erasing, Fleet, UsagePart, UsageRequest},
    wire::{MACHINES_REVISION, PAST_REVISION, SIZE_REVISION, TRASH_REVISION, UPKEEP_REVISION},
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
    master: Result<Revised<AdminClient>, FsError>,
    peer: Peer,
    /// The peer's ids in the cluster.
    user: User,
    /// The inodes found that the user may read.
    readable: Mutex<HashSet<InodeId>>,
}

impl Calls {
    pub(super) fn new(
        dfs: Dfs,
        master: Result<Revised<AdminClient>, FsError>,
        peer: Peer,
    ) -> Calls {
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
            Call::SnapshotSpace {}
                if let Ok(Revised {
                    client,
                    revision: 1..,
                }) = &self.master =>
            {
                To::SnapshotSpace(relayed(client.snapshot_space(context).await))
            }
            Call::Masters {}
                if let Ok(Revised {
                    client,
                    revision: GROUP_REVISION..,
                }) = &self.master =>
            {
                To::Masters(relayed(client.masters(context).await))
            }
            Call::MastersBehind {} => To::MastersBehind(match &self.master {
                Ok(Revised {
                    client,
                    revision: SIZE_REVISION..,
                }) => relayed(client.masters_behind(context).await),
                _ => Ok(Vec::new()),
            }),
            Call::DiskNotes {} => To::DiskNotes(match self.require(DISKS_REVISION) {
                Ok(master) => relayed(master.disk_notes(context).await),
                Err(_) => Ok(Vec::new()),
            }),
            Call::OffsiteProgress {} => To::OffsiteProgress(self.offsite_progress(context).await),
            Call::BackupSpace {} => To::BackupSpace(self.backup_space(context).await),
            Call::Occupancy {} => To::Occupancy(self.occupancy(context).await),
            Call::Condition { .. } => To::Condition(self.condition(context).await),
            Call::Facts { wanted } => To::Facts(self.facts(context, wanted).await),
            Call::Fleet {} => To::Fleet(self.fleet(context).await),
            Call::Usage { asker, request } => To::Usage(self.usage(context, asker, request).await),
            Call::Holders { inode, .. } => To::Holders(self.holders(context, inode).await),
            other => return self.answer_past(context, other).await,
        })
    }

    /// Answers the requests about a path's past, and refuses all others.
    async fn answer_past(
        &self,
        context: Context,
        request: AdminRequest,
    ) -> Result<AdminResponse, ServerError> {
        use {AdminRequest as Call, AdminResponse as To};
        let root = Asker::privileged();
        Ok(match request {
            Call::History { subject, after } => {
                To::History(self.history(context, root, subject, after).await)
            }
            Call::HistoryAs {
                asker,
                subject,
                after,
            } => To::HistoryAs(self.history(context, asker, subject, after).await),
            Call::Removals {
                asker,
                subject,
                after,
            } => To::Removals(self.removals(context, asker, subject, after).await),
            Call::Remover { token } => To::Remover(self.remover(context, token).await),
            Call::Undo { request } => {
                let answer = self.undo(context, root, request, false).await;
                To::Undo(answer.map(|answer| answer.state))
            }
            Call::UndoAs {
                asker,
                request,
                is_dry,
            } => To::UndoAs(self.undo(context, asker, request, is_dry).await),
            Call::ForgetAs {
                asker,
                subject,
                below,
            } => To::ForgetAs(self.forget(context, asker, subject, below).await),
            Call::Erase {
                asker,
                subject,
                below,
            } => To::Erase(self.erase(context, asker, subject, below).await),
            Call::PollErase {
                asker,
                subject,
                below,
                token,
            } => To::PollErase(
                self.poll_erase(context, asker, (subject, below), token)
                    .await,
            ),
            Call::Diff { asker, request } => To::Diff(self.diff(context, asker, request).await),
            Call::CloneTree { asker, request, to } => {
                To::CloneTree(self.clone_tree(context, asker, request, to).await)
            }
            _ => {
                let why = "a mount does not relay this request".to_owned();
                return Err(ServerError::new(ErrorKind::PermissionDenied, why));
            }
        })
    }

    fn master(&self) -> Result<&AdminClient, FsError> {
        Ok(&self.revised()?.client)
    }

    fn revised(&self) -> Result<&Revised<AdminClient>, FsError> {
        self.master.as_ref().map_err(FsError::clone)
    }

    fn require(&self, revision: u8) -> Result<&AdminClient, FsError> {
        let earlier = || FsError::Invalid("the master runs an earlier build".to_owned());
        let link = Some(self.revised()?).filter(|link| link.revision >= revision);
        Ok(&link.ok_or_else(earlier)?.client)
    }

    /// A user sees no more than a client, whatever the identity of the mount.
    async fn facts(&self, context: Context, mut wanted: Wanted) -> Result<Facts, FsError> {
        wanted.limit(Clearance::Client);
        let mut facts = relayed(self.require(FACTS_REVISION)?.facts(context, wanted).await)?;
        facts.reduce_to_health();
        Ok(facts)
    }

    /// Only this call has the labels that mark private alarms.
    async fn condition(&self, context: Context) -> Result<Condition, FsError> {
        let master = self.require(UPKEEP_REVISION)?;
        let mut condition = relayed(master.condition(context, false).await)?;
        condition.reduce_to_health();
        Ok(condition)
    }

    async fn status(&self, context: Context) -> Result<Status, FsError> {
        if self.require(UPKEEP_REVISION).is_ok() {
            return Ok(self.condition(context).await?.status);
        }
        let mut status = relayed(self.master()?.status(context).await)?;
        status.reduce_to_health();
        Ok(status)
    }

    async fn fleet(&self, context: Context) -> Result<Fleet, FsError> {
        if self.require(UPKEEP_REVISION).is_ok() {
            return Ok(self.condition(context).await?.fleet);
        }
        let mut fleet = relayed(self.require(MACHINES_REVISION)?.fleet(context).await)?;
        fleet.reduce_to_health();
        fleet.notes.clear();
        Ok(fleet)
    }

    async fn snapshots(&self, context: Context) -> Result<Snapshots, FsError> {
        relayed(self.master()?.snapshots(context).await)
    }

    /// Puts the link's user in place of the one that a request about `subject` states.
    fn asker(&self, stated: Asker, subject: &Subject) -> Result<Asker, FsError> {
        if !self.readable.lock().contains(&subject.directory) {
            return Err(denied());
        }
        Ok(self.as_peer(stated))
    }

    fn as_peer(&self, stated: Asker) -> Asker {
        let user = self.user.clone();
        let is_privileged = user.uid == 0;
        Asker {
            user,
            is_privileged,
            ..stated
        }
    }

    async fn offsite_progress(&self, context: Context) -> Result<Option<OffsiteProgress>, FsError> {
        relayed(
            self.require(TRASH_REVISION)?
                .offsite_progress(context)
                .await,
        )
    }

    async fn backup_space(&self, context: Context) -> Result<Option<BackupSpace>, FsError> {
        relayed(self.require(BACKUP_REVISION)?.backup_space(context).await)
    }

    async fn occupancy(&self, context: Context) -> Result<Occupancy, FsError> {
        relayed(self.require(OCCUPANCY_REVISION)?.occupancy(context).await)
    }

    async fn usage(
        &self,
        context: Context,
        asker: Asker,
        request: UsageRequest,
    ) -> Result<UsagePart, FsError> {
        let (directory, name) = (request.directory, None);
        let asker = self.asker(asker, &Subject { directory, name })?;
        let master = self.require(SIZE_REVISION)?;
        let mut part = relayed(master.usage(context, asker, request).await)?;
        if request.by_owner {
            let linked = part.linked.iter_mut().map(|(_, owner, _)| owner);
            for owner in linked.chain(part.sums.iter_mut().map(|(owner, _)| owner)) {
                *owner = u32::try_from(*owner).map_or(*owner, |uid| ids::user(uid).into());
            }
        }
        Ok(part)
    }

    async fn history(
        &self,
        context: Context,
        asker: Asker,
        subject: Subject,
        after: Option<Name>,
    ) -> Result<PastEntries, FsError> {
        let asker = self.asker(asker, &subject)?;
        relayed(
            self.revised()?
                .history(context, asker, subject, after)
                .await,
        )
    }

    /// Starts or polls an undo in a directory that the user may write. The master checks the rest.
    async fn undo(
        &self,
        context: Context,
        asker: Asker,
        mut request: UndoRequest,
        is_dry: bool,
    ) -> Result<UndoAnswer, FsError> {
        let asker = self.asker(asker, &request.subject)?;
        self.admit(request.subject.directory, &mut request).await?;
        relayed(self.revised()?.undo(context, asker, request, is_dry).await)
    }

    /// Checks that the user may write the directory of an undo's result.
    async fn admit(&self, directory: InodeId, request: &mut UndoRequest) -> Result<(), FsError> {
        let attr = self.dfs.getattr(directory).await;
        let attr = attr.map_err(|error| FsError::Unavailable(error.to_string()))?;
        if self.peer.is_read_only || !self.may(User::WRITE | User::SEARCH, &attr).await? {
            let why = "an undo or clone needs permission to write its directory through this mount";
            return Err(FsError::Denied(why.to_owned()));
        }
        request.token = self.own(request.token);
        Ok(())
    }

    /// The user's id in a token keeps the reports of other users apart.
    fn own(&self, token: u64) -> u64 {
        token << 32 | u64::from(self.peer.user.uid)
    }

    async fn remover(&self, context: Context, token: u64) -> Result<Option<u32>, FsError> {
        let master = self.require(USERS_REVISION)?;
        relayed(master.remover(context, self.own(token)).await)
    }

    async fn removals(
        &self,
        context: Context,
        asker: Asker,
        subject: Subject,
        after: Option<Name>,
    ) -> Result<Removals, FsError> {
        let (asker, master) = (self.asker(asker, &subject)?, self.require(USERS_REVISION)?);
        relayed(master.removals(context, asker, subject, after).await)
    }

    /// A user learns only that a readable file is locked.
    async fn holders(&self, context: Context, inode: InodeId) -> Result<Holders, FsError> {
        self.require(USERS_REVISION)?;
        self.read(inode, |master| master.holders(context, inode, false))
            .await
    }

    async fn clone_tree(
        &self,
        context: Context,
        asker: Asker,
        mut request: UndoRequest,
        to: InodeId,
    ) -> Result<UndoAnswer, FsError> {
        let asker = self.asker(asker, &request.subject)?;
        if !self.readable.lock().contains(&to) {
            return Err(denied());
        }
        self.admit(to, &mut request).await?;
        relayed(
            self.require(PAST_REVISION)?
                .clone_tree(context, asker, request, to)
                .await,
        )
    }

    async fn erase(
        &self,
        context: Context,
        asker: Asker,
        subject: Subject,
        below: Vec<Name>,
    ) -> Result<Erased, FsError> {
        if self.peer.is_read_only || self.require(PAST_REVISION).is_err() {
            let forgotten = self.forget(context, asker, subject, below).await?;
            return Ok(Erased {
                forgotten,
                ..Erased::default()
            });
        }
        let asker = self.asker(asker, &subject)?;
        relayed(self.master()?.erase(context, asker, subject, below).await)
    }

    async fn poll_erase(
        &self,
        context: Context,
        asker: Asker,
        (subject, below): (Subject, Vec<Name>),
        token: u64,
    ) -> Result<Erasing, FsError> {
        let (asker, master) = (self.asker(asker, &subject)?, self.require(SIZE_REVISION)?);
        if self.peer.is_read_only {
            return Err(FsError::ReadOnly("the mount is read-only".to_owned()));
        }
        relayed(
            master
                .poll_erase(context, asker, subject, below, token)
                .await,
        )
    }

    /// The master checks the whole path for this user.
    async fn diff(
        &self,
        context: Context,
        asker: Asker,
        request: DiffRequest,
    ) -> Result<DiffPage, FsError> {
        let master = self.require(SIZE_REVISION)?;
        relayed(master.diff(context, self.as_peer(asker), request).await)
    }

    async fn forget(
        &self,
        context: Context,
        asker: Asker,
        subject: Subject,
        below: Vec<Name>,
    ) -> Result<Forgotten, FsError> {
        let asker = self.asker(asker, &subject)?;
        if self.peer.is_read_only {
            return Err(FsError::ReadOnly("the mount is read-only".to_owned()));
        }
        relayed(self.revised()?.forget(context, asker, subject, below).await)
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

    async fn list(
        &self,
        context: Context,
        inode: InodeId,
        (after, limit): (Cookie, u32),
    ) -> Result<Listing, FsError> {
        let page = self.read(inode, |master| master.list(context, inode, after, limit));
        let mut page = page.await?;
        let attrs = page.entries.iter_mut().flat_map(|entry| &mut entry.attr);
        attrs.for_each(ids::swap_owner);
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
