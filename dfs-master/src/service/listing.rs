//! Lists a directory for a session, after the writers of its files have committed.

use super::caller::MasterService;
use crate::sessions::ReadLease;
use dfs_proto::{
    change::Logged,
    error::FsError,
    id::{InodeId, SessionId},
    view::{Cookie, ENTRIES_PER_ANSWER_MAX, Listing},
};
use parking_lot::Mutex;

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
