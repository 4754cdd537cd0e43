//! Keeps deferred creations within the quotas of inodes (W5). Space grants do the same for bytes.
//!
//! A session creates at most its leased ids before it asks again. Write leases below a quota
//! therefore last only while the ids of all sessions with such leases would fit.

use super::{quotas::Quotas, state::SpaceState};
use dfs_meta::reader::QuotaRow;
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::batch::LEASED_IDS_MAX,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The age from which an admission gives way to a new session. It limits the rate of such recalls.
const YIELD_AFTER: Duration = Duration::from_secs(30);

/// Whether a quota holds, and has room for so many `leases` of ids.
fn has_margin(row: &QuotaRow, leases: usize) -> bool {
    let inodes = row.counted.inodes + LEASED_IDS_MAX * leases as u64;
    row.limits.inodes.is_none_or(|limit| inodes < limit)
        && row
            .limits
            .bytes
            .is_none_or(|limit| row.counted.bytes <= limit)
}

/// Whether a quota has room for `session` beside the `admitted` ones.
fn admits(
    row: &QuotaRow,
    admitted: Option<&BTreeMap<SessionId, Duration>>,
    session: SessionId,
) -> bool {
    let others = admitted.map_or(0, |all| all.len() - usize::from(all.contains_key(&session)));
    // The second margin prevents a recall right after the grant.
    has_margin(row, 2 * (others + 1))
}

impl SpaceState {
    /// Whether a session may get write leases below `quota`. If so, it counts in the margins from now on.
    pub(crate) fn admits_deferral(
        &self,
        session: SessionId,
        quota: InodeId,
    ) -> Result<bool, FsError> {
        let (quotas, mut deferring) = (self.quotas_above(quota)?, self.deferring.lock());
        if !quotas
            .iter()
            .all(|(at, row)| admits(row, deferring.get(at), session))
        {
            return Ok(false);
        }
        for (at, _) in quotas {
            deferring.entry(at).or_default().insert(session, self.now());
        }
        Ok(true)
    }

    /// Recalls old admissions that leave no margin for `session` below `quota`.
    pub(crate) async fn make_margin(
        &self,
        session: SessionId,
        quota: InodeId,
    ) -> Result<(), FsError> {
        let mut old = BTreeSet::new();
        for (at, row) in self.quotas_above(quota)? {
            if let Some(admitted) = self.deferring.lock().get(&at)
                && admits(&row, None, session)
                && !admits(&row, Some(admitted), session)
            {
                let due = admitted
                    .iter()
                    .filter(|(_, since)| **since + YIELD_AFTER < self.now());
                old.extend(due.map(|(other, _)| *other));
            }
        }
        old.remove(&session);
        self.end_deferral(&old).await
    }

    /// Ends write-behind below nearly full quotas: those above a `directory`, or any for `None`.
    pub(crate) async fn review_deferral(&self, directory: Option<InodeId>) -> Result<(), FsError> {
        if self.deferring.lock().is_empty() {
            return Ok(());
        }
        let mut tight = BTreeSet::new();
        for (at, row) in directory.map_or_else(|| self.watched(), |one| self.quotas_above(one))? {
            if let Some(admitted) = self.deferring.lock().get(&at)
                && !has_margin(&row, admitted.len())
            {
                tight.extend(admitted.keys().copied());
            }
        }
        self.end_deferral(&tight).await
    }

    /// The quotas with admitted sessions. Drops ended sessions, and follows quotas that have moved.
    fn watched(&self) -> Result<Quotas, FsError> {
        let (known, mut watched) = (
            Vec::from_iter(self.deferring.lock().keys().copied()),
            BTreeMap::new(),
        );
        for quota in known {
            let (quotas, mut deferring) = (self.quotas_above(quota)?, self.deferring.lock());
            let mut admitted = deferring.remove(&quota).unwrap_or_default();
            admitted.retain(|session, _| self.sessions.table.lock().is_open(*session));
            for (session, since) in admitted {
                for (at, _) in &quotas {
                    let last = deferring
                        .entry(*at)
                        .or_default()
                        .entry(session)
                        .or_default();
                    *last = since.max(*last);
                }
            }
            watched.extend(quotas);
        }
        Ok(Vec::from_iter(watched))
    }

    async fn end_deferral(&self, sessions: &BTreeSet<SessionId>) -> Result<(), FsError> {
        if !sessions.is_empty() {
            let began = self.now();
            self.sessions.stop_deferring(sessions).await?;
            self.deferring.lock().retain(|_, admitted| {
                admitted.retain(|session, since| *since >= began || !sessions.contains(session));
                !admitted.is_empty()
            });
        }
        Ok(())
    }

    fn quotas_above(&self, directory: InodeId) -> Result<Quotas, FsError> {
        match self.reader.quotas_of(directory) {
            Err(FsError::Stale(_)) => Ok(Vec::new()),
            quotas => quotas,
        }
    }
}
