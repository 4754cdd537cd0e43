//! Deals with a silent session: takes its leases (W8), makes it dormant, and ends it in time.
//!
//! A dormant session costs its client nothing if it returns. A request that needs one of its locks
//! takes that file's locks at once.
//!
//! A lapse is logged before another session passes the leases. The session retains its open files, and sends
//! its unsent changes as late ones. It loses only the locks of contested files.

use super::state::Sessions;
use crate::paged;
use dfs_meta::{
    command::{Act, LateChange},
    namespace::outbox,
    tables::{
        rows::{LockedRow, OpenRow, OutboxRow, SessionRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::Event,
    timing::DORMANT_MAX,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

const HOUR: Duration = Duration::from_secs(3600);
/// The same for a brief session, whose program has most likely been killed.
const BRIEF_DORMANT_MAX: Duration = Duration::from_secs(300);

/// The hours of each dormant session under earlier leaders.
#[derive(Debug, Default)]
pub(crate) struct Silences(BTreeMap<SessionId, u32>);

impl Silences {
    /// A dormant session's silence under all leaders. Logs each full hour for the next one.
    async fn total(
        &mut self,
        sessions: &Sessions,
        (session, row): (SessionId, &SessionRow),
        now: Duration,
    ) -> Result<Duration, FsError> {
        let logged = row.silent_hours.unwrap_or(0);
        let own = sessions.table.lock().silence(session, now);
        let total = HOUR * *self.0.entry(session).or_insert(logged) + own.unwrap_or_default();
        let hours = u32::try_from(total.as_secs() / HOUR.as_secs()).unwrap_or(u32::MAX);
        if hours > logged {
            sessions.act(Act::Silent(session, hours)).await?;
        }
        Ok(total)
    }
}

/// Reviews all sessions. `is_short` says that writers wait for space.
pub(crate) async fn expire(
    sessions: &Sessions,
    silences: &mut Silences,
    is_short: bool,
    now: Duration,
) -> Result<(), FsError> {
    let table = &sessions.table;
    let overdue = table.lock().overdue(now);
    for session in overdue {
        let (is_ending, silence) = {
            let table = table.lock();
            (table.is_ending(session), table.silence(session, now))
        };
        // The other deadlines must not wait for a minion.
        if sessions.lacks_replay(session)? {
            continue;
        }
        if !is_ending {
            if silence > Some(sessions.timing().lease_expiry()) && sessions.lapse(session).await? {
                continue;
            }
            tracing::info!(%session, "session did not answer a write lease recall: fenced");
        }
        sessions.end_session(session).await?;
    }
    while let Some(session) = suspend_next(sessions, now).await? {
        tracing::info!(%session, "session did not renew: dormant");
    }
    let dormant = table.lock().dormant(now);
    silences.0.retain(|session, _| dormant.contains(session));
    if dormant.is_empty() {
        return Ok(());
    }
    let rows = sessions.reader.sessions(SessionId(0), usize::MAX)?;
    for (session, row) in rows.iter().filter(|(id, _)| dormant.contains(id)) {
        let silence = silences.total(sessions, (*session, row), now).await?;
        // The session may have resumed meanwhile.
        if !table.lock().is_dormant(*session, now) || sessions.lacks_replay(*session)? {
            continue;
        }
        let why = if silence > DORMANT_MAX {
            "was silent for a day"
        } else if silence > BRIEF_DORMANT_MAX && table.lock().is_brief(*session) {
            "of a program was silent for five minutes"
        } else if rows
            .iter()
            .any(|(id, new)| id > session && replaces(new, row))
        {
            "was replaced by a new start of its client"
        } else if is_short
            && holds_removed_files(sessions, *session).await?
            && table.lock().is_suspended(*session)
        {
            "held removed files while space was short"
        } else {
            continue;
        };
        tracing::info!(%session, "dormant session {why}: fenced");
        sessions.end_session(*session).await?;
    }
    Ok(())
}

async fn suspend_next(sessions: &Sessions, now: Duration) -> Result<Option<SessionId>, FsError> {
    // A resuming session may be waiting for a slow log sync.
    let Ok(_in_order) = sessions.dormancy.try_lock() else {
        return Ok(None);
    };
    let session = {
        let mut table = sessions.table.lock();
        let Some(&session) = table.expired(now).first() else {
            return Ok(None);
        };
        table.suspend(session, now);
        session
    };
    sessions.act(Act::Dormant(session, true)).await?;
    Ok(Some(session))
}

/// Whether `new` is a live session of the same mount as `old`.
fn replaces(new: &SessionRow, old: &SessionRow) -> bool {
    let is_same = (&new.host, &new.purpose, new.owner) == (&old.host, &old.purpose, old.owner);
    is_same && !old.host.is_empty() && !new.ended && !new.dormant
}

async fn holds_removed_files(sessions: &Sessions, session: SessionId) -> Result<bool, FsError> {
    paged::query(&sessions.reader, move |reader| {
        for inode in reader.opens(session, InodeId(0), usize::MAX)? {
            let attr = reader.getattr(inode)?.answer;
            if attr.links == 0 && attr.stored > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    })
    .await
}

/// Sessions that are open in the tables but have no session entry, and since when.
#[derive(Debug, Default)]
pub(crate) struct Untracked(BTreeMap<SessionId, Duration>);

impl Untracked {
    /// Ends open sessions that have had no session entry for a term. These remain when a caller
    /// disconnects during the open, or when an end was not logged. The delay protects a session
    /// whose open still waits for a slow log sync.
    pub(crate) async fn end(&mut self, sessions: &Sessions, now: Duration) -> Result<(), FsError> {
        let before = std::mem::take(&mut self.0);
        let open = sessions.reader.totals()?.sessions;
        if usize::try_from(open).is_ok_and(|open| open <= sessions.table.lock().len()) {
            return Ok(());
        }
        let rows = sessions.reader.sessions(SessionId(0), usize::MAX)?;
        let table = || sessions.table.lock();
        let untracked = rows
            .iter()
            .filter(|(session, row)| !row.ended && !table().is_open(*session));
        let since = |session| before.get(&session).copied().unwrap_or(now);
        self.0 = untracked
            .map(|(session, _)| (*session, since(*session)))
            .collect();
        let is_late = |since| now.saturating_sub(since) > sessions.timing().session;
        for (&session, _) in self.0.iter().filter(|(_, since)| is_late(**since)) {
            tracing::info!(%session, "ending a stored session that has been untracked for a term");
            sessions.end_session(session).await?;
        }
        Ok(())
    }
}

/// Drops the leases that have aged out, and those of ended sessions.
pub(crate) fn sweep_leases(sessions: &Sessions, now: Duration) {
    let is_open = |session| sessions.table.lock().is_open(session);
    sessions.watchers.lock().retain(is_open);
    sessions.remotes.lock().retain(is_open);
    // List the holders first, so that a session that opens meanwhile is not taken for ended.
    let mut gone = sessions.leases.lock().holders_to_sweep();
    gone.retain(|session| !is_open(*session));
    sessions
        .leases
        .lock()
        .sweep(now, |session| !gone.contains(&session));
}

impl Sessions {
    /// Refuses a lapsed session, whose client must first learn that its caches are void.
    pub(crate) fn check_lapse(&self, session: SessionId) -> Result<(), FsError> {
        let may_have_lapsed = self.table.lock().may_have_lapsed(session);
        match may_have_lapsed && outbox::is_lapsed(&self.reader.view_tables(), session)? {
            true => Err(FsError::Lapsed),
            false => Ok(()),
        }
    }

    /// Returns false for a session without an outbox, which cannot lapse.
    pub(super) async fn lapse(&self, session: SessionId) -> Result<bool, FsError> {
        let _replayed = self.replayed(session).await?;
        let row = self.reader.view_tables().row::<OutboxRow>(session)?;
        let Some(row) = row.filter(|row| row.ended.is_none()) else {
            return Ok(false);
        };
        self.table.lock().note_lapse(session);
        if !row.is_lapsed {
            tracing::info!(%session, "session did not answer a recall: its leases lapse");
            self.act(Act::Late(session, LateChange::Lapse)).await?;
        }
        self.table.lock().note_voided(session);
        Ok(true)
    }

    /// Lapses a silent session and takes its locks on a file. Returns false if its client could not
    /// learn of that, so that the session must end.
    pub(super) async fn take_locks(
        &self,
        session: SessionId,
        file: InodeId,
    ) -> Result<bool, FsError> {
        if !self
            .reader
            .view_tables()
            .has::<LockedRow>((session, file))?
        {
            return Ok(true);
        }
        if !outbox::can_lose_locks(&self.reader.view_tables(), session)? {
            return Ok(false);
        }
        let _replayed = self.replayed(session).await?;
        tracing::info!(%session, %file, "a silent session loses its locks on a contested file");
        self.table.lock().note_lapse(session);
        self.act(Act::Late(session, LateChange::TakeLocks(file)))
            .await?;
        self.wait_queues.lock().wake(file);
        let mut table = self.table.lock();
        table.note_voided(session);
        // The event ends the poll of a client that has just returned.
        table.send_event(session, Event::LockContended(file));
        Ok(true)
    }

    /// Whether a session is alive. Returns once it has processed an event about `volume`, or has been silent for
    /// the time of a takeover. A renewal alone is no proof, because the end of a pending poll counts as one.
    pub(crate) async fn answers(&self, session: SessionId, volume: InodeId) -> bool {
        let event = Event::LockContended(volume);
        let Some(number) = self.table.lock().send_event(session, event) else {
            return false;
        };
        let (timing, asked) = (self.timing(), self.now());
        loop {
            let (silence, heard) = {
                let table = self.table.lock();
                (
                    table.silence(session, self.now()),
                    table.watch_heard(session),
                )
            };
            let (Some(silence), Some(mut heard)) = (silence, heard) else {
                return false;
            };
            // A session that renews for so long is busy with an earlier recall.
            if *heard.borrow_and_update() >= number
                || self.now() > asked + timing.lease + timing.takeover()
            {
                return true;
            }
            match timing.takeover().saturating_sub(silence) {
                Duration::ZERO => return false,
                left => drop(timeout(left, heard.changed()).await),
            }
        }
    }

    /// Whether the log has an open of one of these files.
    pub(super) fn holds_any(&self, session: SessionId, files: &[InodeId]) -> bool {
        let view = self.reader.view_tables();
        (files.iter()).any(|file| view.has::<OpenRow>((session, *file)).unwrap_or(true))
    }

    /// Waits for the other holders of these files that still answer `ForgetAll`, as for any recall. Many
    /// mapped pages take longer than a lease term, and a lapse would set them aside.
    pub(super) async fn await_inherited_holders(&self, session: SessionId, files: &[InodeId]) {
        let absent = self.table.lock().absent();
        for other in absent {
            let number = self.table.lock().forgets_at(other);
            if other != session && self.holds_any(other, files) {
                self.wait_until_heard(other, number).await;
            }
        }
    }

    /// Lapses those of the `absent` sessions that hold one of these files open, before its content
    /// changes. Their kernels may have dirty pages of a mapping, which no write lease covers.
    pub(super) async fn lapse_holders(&self, absent: &[SessionId], files: &[InodeId]) {
        for &session in absent {
            if self.holds_any(session, files) && self.lapse(session).await.is_err() {
                self.fence(session).await;
            }
        }
    }

    /// Ends a session that has not answered a recall.
    pub(super) async fn fence(&self, session: SessionId) {
        tracing::info!(%session, "session did not answer a write lease recall: fenced");
        if let Err(error) = self.end_session(session).await {
            tracing::warn!(%session, "session could not be fenced: {error}");
            // The caller tries again, and must not spin beside a stuck replay.
            drop(self.replayed(session).await);
        }
    }
}
