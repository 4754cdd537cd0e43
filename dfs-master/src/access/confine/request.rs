//! Checks and translates a limited client's requests to the master service and the admin service.

use super::{
    bounds::{Bounds, Need},
    reply::Reply,
};
use crate::leader::Leader;
use bytes::Bytes;
use dfs_host::admin_calls::{self, Use};
use dfs_meta::{tables::rows::Holder, volumes::fence};
use dfs_proto::{
    activity::{ActivityReport, DIRECTORIES_MAX},
    attr::Attr,
    change::{Change, Ticket},
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    service::{AdminRequest, AdminResponse, Asker, MasterRequest, QuotaStatus, Rights},
    session::{
        ADDED_MAX, SpaceRequest, Watch,
        acquire::{Acquisition, Intent, REVALIDATED_MAX, Survey},
        late::OutboxChange,
    },
    volume::{Standing, VolumeCall},
};

/// Bad replicas that count in one report; a mount sends no more.
const BAD_REPLICAS_MAX: usize = 64;

/// Checks a request against `rights` and translates it. The result translates the response; an
/// unlimited client needs none.
pub(crate) fn admit<'a>(
    leader: &'a Leader,
    rights: Rights,
    request: &mut MasterRequest,
) -> Result<Option<Reply<'a>>, FsError> {
    if rights == Rights::default() {
        return Ok(None);
    }
    let bounds = Bounds { leader, rights };
    let subject = bounds.admit_request(request);
    let mut reply = Reply {
        bounds,
        subject: subject.map_err(|error| bounds.translated(error))?,
        session: match request {
            MasterRequest::Unsynced { session, .. } => Some(*session),
            _ => None,
        },
        is_own_parent: false,
    };
    // The real parent of the root must not even be leased, because recalls carry names.
    if let MasterRequest::Parent { session, inode } = *request
        && rights.below == Some(inode)
    {
        *request = MasterRequest::Getattr { session, inode };
        reply.is_own_parent = true;
    }
    Ok(Some(reply))
}

impl Bounds<'_> {
    /// Translates a request, or rejects it. Returns the inode that it reads, if any.
    fn admit_request(self, request: &mut MasterRequest) -> Result<Option<InodeId>, FsError> {
        use MasterRequest as Call;
        let (inode, need) = match request {
            Call::OpenSession { .. }
            | Call::Committed { .. }
            | Call::Confirm { .. }
            | Call::DescribeMount { .. }
            | Call::ReportUsers { .. }
            | Call::Pin { .. }
            | Call::Distances { .. }
            | Call::EpochTimes { .. }
            | Call::SquashesRoot {}
            | Call::ShortenLeases { .. }
            | Call::Holdings { .. } => return Ok(None),
            Call::Events { activity, .. } => return Ok(self.admit_poll(activity.as_mut())),
            Call::BriefEvents { .. } => return Ok(self.admit_poll(None)),
            Call::ShareAhead { shared, .. } => return Ok(self.admit_shared(shared)),
            Call::Change { ticket, change } | Call::Create { ticket, change, .. } => {
                return self.admit_once(*ticket, change).map(|()| None);
            }
            Call::RenameAndOpen {
                ticket,
                change,
                file,
            } => return self.admit_opening(*ticket, change, file),
            Call::Batch { ticket, changes } => {
                return self.admit_batch(*ticket, changes).map(|()| None);
            }
            // The past has its own rule, which includes the root (H6).
            Call::Past { request, .. } => {
                self.inward(&mut request.base);
                return limit(self, &mut request.asker).map(|()| None);
            }
            Call::Volume { session, call } => return self.admit_volume(*session, *call),
            Call::Survey { request, .. } => return Ok(self.admit_survey(request)),
            Call::Watch { request, .. } => return Ok(self.admit_watch(request)),
            Call::Late { session, late } => return self.admit_late(*session, late).map(|()| None),
            Call::Acquire { request, .. } | Call::Preview { request, .. } => {
                return self.admit_acquisition(request).map(|()| None);
            }
            Call::Hold { inodes, .. } | Call::Revalidate { inodes, .. } => {
                return Ok(self.admit_reads(inodes));
            }
            Call::GrantSpace { request, .. } => return self.admit_space(request).map(|()| None),
            Call::ReportBad { bad, .. } => {
                bad.truncate(BAD_REPLICAS_MAX);
                bad.retain(|replica| self.uses(replica.block));
                return Ok(None);
            }
            Call::Statfs { inode } => return Ok(Some(self.admit_statfs(inode))),
            Call::Lookup { parent, .. } => (parent, Need::Search),
            Call::Parent { inode, .. }
            | Call::Getattr { inode, .. }
            | Call::Permissions { inode, .. }
            | Call::Readlink { inode, .. }
            | Call::Listxattr { inode, .. }
            | Call::Unsynced { inode, .. } => (inode, Need::Stat),
            Call::Getxattr { inode, name, .. } => (inode, Need::to_get(name)),
            Call::View { inode, .. }
            | Call::Locate { inode, .. }
            | Call::Readdir { inode, .. }
            | Call::NoteRunning { inode, .. }
            | Call::TestLock { inode, .. }
            | Call::AwaitLock { inode, .. } => (inode, Need::Read),
            Call::Claim { inode, .. } | Call::IsRunning { inode, .. } => (inode, Need::Write),
        };
        self.admit(inode, need)?;
        Ok(Some(*inode))
    }

    /// A process may call statfs from a removed directory.
    fn admit_statfs(self, inode: &mut InodeId) -> InodeId {
        if self.admit(inode, Need::Stat).is_err() {
            *inode = self.root();
        }
        *inode
    }

    /// Only root may use volumes, and only those inside the subtree. A lost one may have been removed.
    fn admit_volume(
        self,
        session: SessionId,
        call: VolumeCall,
    ) -> Result<Option<InodeId>, FsError> {
        self.check_writable()?;
        let (mut volume, view) = match call {
            _ if self.rights.squash => {
                return Err(FsError::Denied("this identity squashes root".to_owned()));
            }
            VolumeCall::List(_) => return Ok(None),
            VolumeCall::Inspect(volume)
            | VolumeCall::Define(volume, _)
            | VolumeCall::Claim(volume, _)
            | VolumeCall::Release(volume)
            | VolumeCall::Surrender(volume) => (volume, self.leader.reader.view_tables()),
        };
        match fence::tenure(&view, &Holder::of(&view, session)?, volume)?.standing {
            Standing::Owned | Standing::Lost => Ok(None),
            _ => self.admit(&mut volume, Need::Own).map(|()| None),
        }
    }

    fn admit_poll(self, activity: Option<&mut ActivityReport>) -> Option<InodeId> {
        self.admit_report(activity?);
        None
    }

    /// A session can give up only its own leases, so they need no check. Returns no subject.
    fn admit_shared(self, shared: &mut [(InodeId, u64)]) -> Option<InodeId> {
        shared.iter_mut().for_each(|(inode, _)| self.inward(inode));
        None
    }

    /// Checks a change. The retry of an applied change gets its cached reply even if the check now
    /// fails (N2); a harmless change under the same ticket fetches it.
    fn admit_once(self, ticket: Ticket, change: &mut Change) -> Result<(), FsError> {
        if let Change::Outbox(OutboxChange::Unpin(origin)) = change {
            self.check_origin(ticket.session, *origin)?;
        }
        let admitted = self.admit_change(change);
        if admitted.is_err() && self.leader.reader.has_answered(ticket)? {
            *change = Change::Sync;
            return Ok(());
        }
        admitted
    }

    /// A rename opens no file that the client may not read. Returns no subject.
    fn admit_opening(
        self,
        ticket: Ticket,
        change: &mut Change,
        file: &mut InodeId,
    ) -> Result<Option<InodeId>, FsError> {
        if self.admit(file, Need::Read).is_err() {
            *file = InodeId::ROOT;
        }
        self.admit_once(ticket, change).map(|()| None)
    }

    fn admit_report(self, report: &mut ActivityReport) {
        let directories = &mut report.directories;
        directories.truncate(DIRECTORIES_MAX);
        directories.retain_mut(|(inode, _)| self.admit(inode, Need::Stat).is_ok());
    }

    /// The acquisition itself omits the inodes beyond these bounds, as it omits missing ones.
    fn admit_acquisition(self, request: &mut Acquisition) -> Result<(), FsError> {
        (request.root, request.squash) = (self.root(), self.rights.squash);
        self.inward(&mut request.directory);
        request
            .previous
            .iter_mut()
            .for_each(|inode| self.inward(inode));
        match request.intent {
            Intent::Read => Ok(()),
            Intent::Change => self.check_writable(),
        }
    }

    /// Omits the files that the client may not read. Returns no subject.
    fn admit_reads(self, inodes: &mut Vec<InodeId>) -> Option<InodeId> {
        inodes.truncate(REVALIDATED_MAX);
        inodes.retain_mut(|inode| self.admit(inode, Need::Read).is_ok());
        None
    }

    /// The survey itself omits the directories beyond these bounds. Returns no subject.
    fn admit_survey(self, request: &mut Survey) -> Option<InodeId> {
        (request.root, request.squash) = (self.root(), self.rights.squash);
        request
            .directories
            .iter_mut()
            .for_each(|inode| self.inward(inode));
        None
    }

    /// Omits foreign inodes, and missing ones alike. Returns no subject.
    fn admit_watch(self, request: &mut Watch) -> Option<InodeId> {
        if self.admit(&mut request.root, Need::Stat).is_err() {
            request.root = self.root();
        }
        request.added.truncate(ADDED_MAX);
        request
            .added
            .retain_mut(|inode| self.admit(inode, Need::Read).is_ok());
        request
            .removed
            .iter_mut()
            .for_each(|inode| self.inward(inode));
        None
    }

    fn admit_space(self, request: &mut SpaceRequest) -> Result<(), FsError> {
        if self.rights.read_only {
            request.held.clear();
        }
        for (scope, _) in &mut request.held {
            let quota = scope.quota.as_mut();
            if quota.is_none_or(|quota| self.admit(quota, Need::Stat).is_err()) {
                scope.quota = self.rights.below;
            }
        }
        match &mut request.write {
            Some((inode, _)) => self.admit(inode, Need::Write),
            None => Ok(()),
        }
    }
}

/// The longest path of a caller (PATH_MAX) and its most groups. The log stores both.
const PATH_BYTES_MAX: u32 = 4096;
const GROUPS_MAX: usize = 1024;

/// The context of one reply.
pub(crate) struct AdminReply<'a> {
    bounds: Bounds<'a>,
    /// The answer to `find`, resolved from the client's root.
    found: Option<Attr>,
}

/// Checks and translates a limited client's request. Returns the result of a `find`.
fn check(bounds: Bounds<'_>, request: &mut AdminRequest) -> Result<Option<Attr>, FsError> {
    if !admin_calls::callers_of(request).admits_limited {
        let why = "a limited client may not administer the file system";
        return Err(FsError::Denied(why.to_owned()));
    }
    for (inode, how) in admin_calls::row(request).inodes {
        if how == Use::Erase {
            bounds.check_writable()?;
        }
        let need = match how {
            Use::Stat => Need::Stat,
            Use::Read | Use::Erase => Need::Read,
            Use::Write => Need::Write,
        };
        bounds.admit(inode, need)?;
    }
    let AdminRequest::Find { path } = request else {
        return Ok(None);
    };
    let found = find(bounds, path);
    // The service still checks that the path is absolute.
    path.truncate(1);
    found.map(Some)
}

/// Checks a request against `rights` and translates it. The result translates the response; an
/// unlimited client needs none.
pub(crate) fn admit_admin<'a>(
    leader: &'a Leader,
    rights: Rights,
    request: &mut AdminRequest,
) -> Result<Option<AdminReply<'a>>, FsError> {
    let bounds = Bounds { leader, rights };
    if let Some(asker) = admin_calls::row(request).asker {
        limit(bounds, asker)?;
    }
    if rights == Rights::default() {
        return Ok(None);
    }
    let admitted = check(bounds, request);
    let found = admitted.map_err(|error| bounds.translated(error))?;
    Ok(Some(AdminReply { bounds, found }))
}

/// Whether a directory is inside a client's subtree, and is not its root.
pub(crate) fn is_strictly_below(leader: &Leader, rights: Rights, directory: InodeId) -> bool {
    rights.below.is_some_and(|root| root != directory)
        && Bounds { leader, rights }.contains(directory)
}

/// Applies the client's root and root squash to the caller of a request about the past.
pub(super) fn limit(bounds: Bounds<'_>, asker: &mut Asker) -> Result<(), FsError> {
    let path_bytes: usize = asker
        .path
        .iter()
        .map(|name| name.as_bytes().len() + 1)
        .sum();
    if path_bytes > PATH_BYTES_MAX as usize {
        return Err(FsError::TooLong(PATH_BYTES_MAX));
    }
    asker.root = bounds.root();
    let user = &mut asker.user;
    user.groups.truncate(GROUPS_MAX);
    if bounds.rights.squash {
        asker.is_privileged = false;
        user.squash();
    }
    Ok(())
}

/// Resolves a path from the client's root, where `..` stays in place.
fn find(bounds: Bounds<'_>, path: &[u8]) -> Result<Attr, FsError> {
    let (reader, mut at) = (&bounds.leader.reader, bounds.root());
    for part in path.split(|byte| *byte == b'/') {
        if matches!(part, b"" | b".") {
            continue;
        }
        bounds.admit(&mut at, Need::Search)?;
        at = match part {
            b".." if at == bounds.root() => at,
            b".." => reader.parent(at)?.answer.inode,
            name => reader.lookup(at, &Name::new(name)?)?.answer.inode,
        };
    }
    let mut attr = bounds.row(at)?.attr(at);
    bounds.outward(&mut attr.inode);
    Ok(attr)
}

impl AdminReply<'_> {
    /// Rewrites a response for the client.
    pub(crate) fn translate(self, response: &mut AdminResponse) {
        let bounds = self.bounds;
        match (response, self.found, bounds.rights.below) {
            (AdminResponse::Find(Ok(attr)), Some(found), _) => *attr = found,
            (AdminResponse::Status(Ok(status)), _, Some(root)) => {
                bounds.own_space(root, &mut status.space);
            }
            (AdminResponse::QuotasOf(Ok(quotas)), _, Some(root)) => rebase(quotas, root),
            _ => {}
        }
    }
}

/// Drops the quotas above `root`, and makes the paths of the others start there.
fn rebase(quotas: &mut Vec<QuotaStatus>, root: InodeId) {
    let own = quotas.iter().position(|quota| quota.directory == root);
    quotas.truncate(own.map_or(0, |at| at + 1));
    let Some((own, nested)) = quotas.split_last_mut() else {
        return;
    };
    for quota in nested {
        let inside = quota.path.strip_prefix(&own.path[..]);
        let inside = inside.filter(|_| !own.path.is_empty());
        quota.path = inside.map(Bytes::copy_from_slice).unwrap_or_default();
    }
    (own.directory, own.path) = (InodeId::ROOT, Bytes::from_static(b"/"));
}
