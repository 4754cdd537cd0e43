//! Makes a request wait for the commits that a session has only in its redo block (R3).
//!
//! A request asks for the replay here, and `repair/replay` carries it out. A [`Pause`] keeps the session from
//! beginning its next span before the request is logged.

use super::state::Sessions;
use dfs_meta::tables::{
    key::{Key, all},
    rows::RedoRow,
    txn::Rows,
};
use dfs_proto::{error::FsError, id::SessionId, session::Event};
use futures::future::join_all;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{
    sync::RwLockReadGuard,
    time::{sleep, timeout},
};

/// The interval at which a waiting request looks at the tables.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a session may take to end its own span. A replay then costs it only a new block.
const END_WAIT: Duration = Duration::from_secs(1);
/// The time after which a replay counts as stuck, because no replica answers.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// While this lives, its sessions begin no span.
#[must_use]
pub(crate) struct Pause(#[expect(dead_code, reason = "only its life counts")] Arc<()>);

/// The error of a request that needs a stuck replay.
pub(crate) fn stuck(session: SessionId) -> FsError {
    FsError::Unavailable(format!(
        "no minion with the last commits of session {session} answers; see `dfs status`"
    ))
}

impl Sessions {
    /// The redo blocks of all sessions.
    fn spans(&self) -> Result<Vec<(SessionId, RedoRow)>, FsError> {
        let (view, all) = (self.reader.view_tables(), all::redo_blocks().prefix());
        Ok(view.page(all, usize::MAX, |key, row| match key {
            Key::Redo(session) => (session, row),
            _ => unreachable!("the range is of redo blocks"),
        })?)
    }

    /// The sessions whose replay is wanted, or which should have ended their span.
    pub(crate) fn due_replays(&self) -> Result<Vec<SessionId>, FsError> {
        let (spans, expiry) = (self.spans()?, Some(self.timing().lease_expiry()));
        for (session, span) in spans {
            // The group has shrunk. Under a new leader, each client ends its span by itself.
            let is_alone = !self.host.group.has_several_voters() && span.epoch == self.ids.epoch();
            let silence = self.table.lock().silence(session, self.now());
            if silence > expiry || is_alone {
                self.lacks_replay(session)?;
            }
        }
        let mut wanted = self.spans.wanted.lock();
        let view = self.reader.view_tables();
        wanted.retain(|session, _| view.has::<RedoRow>(*session).unwrap_or(true));
        Ok(wanted.keys().copied().collect())
    }

    /// Whether a session has a redo block. If so, its replay begins.
    pub(crate) fn lacks_replay(&self, session: SessionId) -> Result<bool, FsError> {
        let has_span = self.reader.view_tables().has::<RedoRow>(session)?;
        let mut wanted = self.spans.wanted.lock();
        if has_span && !wanted.contains_key(&session) {
            wanted.insert(session, self.now());
            self.spans.asked.notify_one();
        }
        Ok(has_span)
    }

    /// Whether the replay of a session has not ended in the time that a live replica needs.
    pub(crate) fn is_replay_stuck(&self, session: SessionId) -> bool {
        let since = self.spans.wanted.lock().get(&session).copied();
        since.is_some_and(|since| self.now() >= since + STUCK_AFTER)
    }

    /// The machines of the sessions whose replay is stuck.
    pub(crate) fn unreplayed_hosts(&self) -> Result<BTreeSet<String>, FsError> {
        let mut hosts = BTreeSet::new();
        for (session, _) in self.spans()? {
            if self.is_replay_stuck(session) {
                hosts.extend(self.reader.session(session)?.map(|row| row.host));
            }
        }
        Ok(hosts)
    }

    /// Admits the `Begin` of a session. Hold the result until its outcome is known.
    pub(crate) async fn admit_span(
        &self,
        session: SessionId,
    ) -> Result<RwLockReadGuard<'_, ()>, FsError> {
        let beginning = self.spans.beginning.read().await;
        let mut pauses = self.spans.pauses.lock();
        pauses.retain(|(_, pause)| pause.strong_count() > 0);
        match pauses
            .iter()
            .any(|(of, _)| of.is_none_or(|of| of == session))
        {
            true => Err(FsError::NotPermitted),
            false => Ok(beginning),
        }
    }

    async fn pause(&self, session: Option<SessionId>) -> Pause {
        let pause = Arc::new(());
        {
            let mut pauses = self.spans.pauses.lock();
            pauses.retain(|(_, pause)| pause.strong_count() > 0);
            pauses.push((session, Arc::downgrade(&pause)));
        }
        drop(self.spans.beginning.write().await);
        Pause(pause)
    }

    /// Waits until the log has all commits of a session, for as long as this master leads.
    pub(crate) async fn replayed(&self, session: SessionId) -> Result<Pause, FsError> {
        loop {
            match self.replayed_soon(session).await {
                Err(FsError::Unavailable(_)) if !self.term.ended.is_cancelled() => {
                    sleep(POLL_INTERVAL * 10).await;
                }
                known => return known,
            }
        }
    }

    /// Like [`Sessions::replayed`], but fails if the replay is stuck. It continues nevertheless.
    pub(crate) async fn replayed_soon(&self, session: SessionId) -> Result<Pause, FsError> {
        let pause = self.pause(Some(session)).await;
        while self.lacks_replay(session)? {
            if self.is_replay_stuck(session) || self.term.ended.is_cancelled() {
                return Err(stuck(session));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(pause)
    }

    /// Ends the spans of the `chosen` sessions, so that the log has all their commits. Also returns
    /// those whose replay is stuck.
    pub(crate) async fn end_spans(
        &self,
        chosen: impl Fn(SessionId) -> bool,
    ) -> Result<(Pause, Vec<SessionId>), FsError> {
        let pause = self.pause(None).await;
        let mut spans = self.spans()?;
        spans.retain(|(session, _)| chosen(*session));
        let ends = spans.iter().map(async |&(session, _)| {
            if !self.is_replay_stuck(session) {
                let event = Event::Drain { release: false };
                self.table.lock().send_event(session, event);
                let ended = async {
                    while self.reader.view_tables().has::<RedoRow>(session) == Ok(true) {
                        sleep(POLL_INTERVAL / 5).await;
                    }
                };
                drop(timeout(END_WAIT, ended).await);
            }
            self.replayed_soon(session)
                .await
                .is_err()
                .then_some(session)
        });
        Ok((pause, join_all(ends).await.into_iter().flatten().collect()))
    }
}
