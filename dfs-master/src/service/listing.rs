//! Lists directories for a session. A `readdir` waits until the writers of its files have committed. A
//! `survey` logs nothing, and waits for no session.

use super::caller::MasterService;
use crate::sessions::ReadLease;
use dfs_meta::{
    namespace::lookup::readdir,
    quota::account,
    tables::{
        rows::InodeRow,
        txn::{Rows, View},
    },
    volumes::fence::{self, Need},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::Logged,
    error::FsError,
    id::{InodeId, SessionId},
    session::acquire::{Acquired, NAMED_MAX, SURVEYED_MAX, Survey},
    view::{Cookie, ENTRIES_PER_ANSWER_MAX, Listing},
};
use parking_lot::Mutex;
use std::collections::VecDeque;

/// Maximum attempts of a listing whose files have active writers.
const SHARE_ROUNDS: u32 = 3;

impl MasterService {
    pub(super) async fn list(
        &self,
        session: SessionId,
        inode: InodeId,
        (after, limit): (Cookie, u32),
        attrs: bool,
    ) -> Result<Logged<Listing>, FsError> {
        let limit = limit.min(ENTRIES_PER_ANSWER_MAX);
        self.check(session).await?;
        let leader = &self.leader;
        let may_lease = leader.sessions.has_confirmed(session);
        if !may_lease {
            // No lease reveals a writer of an earlier epoch, so wait for its commit.
            leader
                .sessions
                .read(session, None, |_| Ok(()), |()| [inode])
                .await?;
        }
        // The rounds are bounded: if writers continue, the listing is returned without a lease.
        let mut rounds = 0;
        loop {
            let unconfirmed = leader.sessions.unflushed();
            let written = Mutex::new(Vec::new());
            let lease = |part: &Listing| {
                let entries = part.entries.iter().filter(|_| attrs);
                let inodes = entries.map(|entry| entry.inode).chain([inode]);
                let lease = match may_lease {
                    true => leader.sessions.grant_read_leases(session, inodes, None),
                    false => ReadLease::Written(leader.sessions.written(session, inodes)),
                };
                match lease {
                    ReadLease::Granted => true,
                    ReadLease::Written(inodes) => {
                        written.lock().extend(inodes);
                        false
                    }
                    ReadLease::Denied | ReadLease::Changing => false,
                }
            };
            let listing = leader.reader.readdir(inode, after, limit, attrs, lease)?;
            let listed = listing.answer.entries.iter().filter(|_| attrs && may_lease);
            if leader
                .sessions
                .may_have_inherited_writes(&unconfirmed, listed.map(|entry| entry.inode))?
            {
                unconfirmed.changes().await;
                continue;
            }
            let written = written.into_inner();
            rounds += 1;
            if written.is_empty() || rounds == SHARE_ROUNDS {
                return self.reveal(session, Ok(listing));
            }
            leader.sessions.share(session, &written).await;
        }
    }
}

const READ_SEARCH: u16 = 0o5;

impl MasterService {
    pub(super) async fn surveyed(
        &self,
        session: SessionId,
        request: &Survey,
    ) -> Result<Logged<Vec<Acquired>>, FsError> {
        self.check(session).await?;
        let (leader, now) = (&self.leader, self.leader.now());
        let is_settled = leader.may_acquire(session, false, None)?;
        let ended = leader.sessions.ended_holders();
        let lease = |view: &View, inode| {
            if fence::check(view, session, inode, Need::Read).is_err() {
                return false;
            }
            let mut leases = leader.sessions.leases.lock();
            leases.drop_ended(inode, &ended);
            is_settled
                && leases.is_calm(session, inode, now)
                && leases.try_grant(session, inode, now)
        };
        self.reveal(
            session,
            leader.reader.lent(
                |view| list(view, request, |inode| lease(view, inode)),
                |_| true,
            ),
        )
    }
}

/// Returns each directory with its listing, and then its entries. Omits the inodes without a `lease`.
pub(super) fn list(
    view: &View,
    request: &Survey,
    lease: impl Fn(InodeId) -> bool,
) -> Result<Vec<Acquired>, FsError> {
    let mut queue = VecDeque::from_iter(request.directories.iter().copied().take(NAMED_MAX));
    let (mut items, mut room) = (Vec::new(), SURVEYED_MAX);
    while let Some(inode) = queue.pop_front() {
        let directory = listable(view, request, inode)?;
        let Some(directory) = directory.filter(|attr| attr.size <= room && lease(inode)) else {
            continue;
        };
        room -= directory.size;
        let size = usize::try_from(directory.size).expect("a few hundred");
        let (mut listing, at) = (readdir(view, inode, 0, size + 1, true)?, items.len());
        items.push(leased(directory));
        for entry in &mut listing.entries {
            if let Some(attr) = entry.attr.take().filter(|attr| lease(attr.inode)) {
                queue.extend(
                    (request.descends && attr.kind == FileKind::Directory).then_some(attr.inode),
                );
                items.push(Acquired {
                    place: Some((inode, entry.name.clone())),
                    ..leased(attr)
                });
            }
        }
        items[at].listing = listing.complete.then_some(listing);
    }
    Ok(items)
}

/// The attributes of a directory that the client may list (T5).
fn listable(view: &View, request: &Survey, inode: InodeId) -> Result<Option<Attr>, FsError> {
    let Some(row) = view
        .row::<InodeRow>(inode)?
        .filter(|row| row.is_directory() && row.links > 0)
    else {
        return Ok(None);
    };
    let attr = row.attr(inode);
    let is_inside =
        request.root == InodeId::ROOT || account::is_within(view, row.quota, request.root)?;
    let is_open = !request.squash || attr.rights_without_root() & READ_SEARCH == READ_SEARCH;
    Ok((is_inside && is_open).then_some(attr))
}

fn leased(attr: Attr) -> Acquired {
    Acquired {
        attr,
        is_open: false,
        leased: true,
        writes: None,
        quota: None,
        place: None,
        content: None,
        listing: None,
    }
}
