//! Checks and translates a limited client's requests to the admin service.

use super::{bounds::Bounds, squash::Need};
use crate::leader::Leader;
use bytes::Bytes;
use dfs_host::admin_calls::{self, Use};
use dfs_proto::{
    attr::Attr,
    error::FsError,
    id::InodeId,
    name::Name,
    service::{AdminRequest, AdminResponse, Asker, QuotaStatus, Rights},
};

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
pub(crate) fn admit<'a>(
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
