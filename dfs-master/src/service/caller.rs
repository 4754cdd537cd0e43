//! The clients' service, and the checks of a session that its calls share.

use crate::leader::Leader;
use dfs_meta::tables::txn::View as TablesView;
use dfs_proto::{
    change::Logged,
    error::FsError,
    id::{InodeId, SessionId},
};
use std::{sync::Arc, time::Duration};

/// Maximum wait for an inherited session to report its log position.
const KNOWN_WAIT: Duration = Duration::from_secs(5);

/// The service that clients call.
#[derive(Clone)]
pub struct MasterService {
    /// The leader's state.
    pub leader: Arc<Leader>,
}

impl MasterService {
    /// Reads for a session, and grants it leases on the inodes that `of` returns, if possible.
    pub(super) async fn read<T, Inodes: IntoIterator<Item = InodeId>>(
        &self,
        session: SessionId,
        read: impl Fn(&TablesView) -> Result<T, FsError>,
        of: impl Fn(&T) -> Inodes,
    ) -> Result<Logged<T>, FsError> {
        self.check(session).await?;
        let read = self.leader.sessions.read(session, None, read, of);
        self.reveal(session, read.await)
    }

    /// Completes a reply about files. A lapsed session gets none, so that it retains the state on
    /// which its unsent changes build (W8).
    pub(super) fn reveal<T>(
        &self,
        session: SessionId,
        reply: Result<Logged<T>, FsError>,
    ) -> Result<Logged<T>, FsError> {
        self.leader.sessions.check_lapse(session)?;
        reply.map(|logged| self.with_position(logged))
    }

    /// Replaces a reply's log index with its epoch-qualified position.
    pub(super) fn with_position<T>(&self, logged: Logged<T>) -> Logged<T> {
        let index = self.leader.positions.position(logged.index);
        Logged { index, ..logged }
    }

    /// Renews a session, unless it has ended or its end is proposed.
    pub(super) fn renew(&self, session: SessionId) -> Result<(), FsError> {
        let mut table = self.leader.sessions.table.lock();
        if table.is_ending(session) {
            return Err(FsError::Unavailable(
                "the session is being ended".to_owned(),
            ));
        }
        let is_open = table.renew(session, self.leader.now());
        is_open.then_some(()).ok_or(FsError::SessionEnded(session))
    }

    /// Checks that the session is open, and waits until it has reported its log position.
    pub(super) async fn check(&self, session: SessionId) -> Result<(), FsError> {
        let ended = || FsError::SessionEnded(session);
        let watch_known = {
            let mut table = self.leader.sessions.table.lock();
            table.note_request(session, || self.leader.now());
            table.watch_known(session)
        };
        let mut watch_known = watch_known.ok_or_else(ended)?;
        if *watch_known.borrow() {
            return Ok(());
        }
        let known = watch_known.wait_for(|known| *known);
        match tokio::time::timeout(KNOWN_WAIT, known).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ended()),
            Err(_) => {
                let why = "the master has restarted and waits for this session's `events`";
                Err(FsError::Unavailable(why.to_owned()))
            }
        }
    }
}
