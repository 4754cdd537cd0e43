//! Acquires the write lease, which lets a client buffer writes until it commits them.

use crate::{
    call::Call,
    error::Error,
    file::{File, Put},
    link::{Reply, Source, ask},
};
use dfs_host::task;
use dfs_proto::session::Scope;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum time for a recalled lease to arrive and be used.
const USE_WAIT: Duration = Duration::from_secs(1);

/// Interval for checking whether the writer is still active.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A pending write for which the lease was claimed. A recall waits briefly for it.
struct PendingWrite<'a>(&'a File);

impl PendingWrite<'_> {
    fn of(file: &File) -> PendingWrite<'_> {
        file.state.lock().lease.begin_write();
        PendingWrite(file)
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let PendingWrite(file) = self;
        file.state.lock().lease.end_write();
        file.progress.notify_waiters();
    }
}

impl File {
    /// Whether writes are allowed now without contacting the master.
    pub(crate) fn may_write(&self) -> bool {
        let claimed = {
            let state = self.state.lock();
            state.may_write() && !self.is_late(&state)
        };
        claimed && !self.core.master.lease.left(self.core.now()).is_zero()
    }

    /// Reserves dirty-byte budget, acquires the write lease and calls [`File::put`]. Returns the
    /// offset written. If it `is_synced`, the caller's program learns of a later refusal.
    pub(crate) async fn write(
        self: &Arc<Self>,
        offset: Option<u64>,
        data: &[u8],
        (kill_privileges, is_synced): (bool, bool),
        gives_up: &(dyn Fn() -> bool + Sync),
    ) -> Result<u64, Error> {
        let len = u32::try_from(data.len()).expect("at most a few MiB");
        let until = Instant::now() + self.core.settings.operation_timeout;
        self.settled().await?;
        let (mut charge, mut write_through) = (None, false);
        let mut errors = self.error_count();
        let mut may = self.may_write();
        loop {
            if self.state.lock().overhangs() {
                // The master could not clip these pages in one commit with the write.
                self.flush().await?;
            }
            self.admit(offset, len).await?;
            // Wait for room before claiming, so that each lease serves a write before its recall.
            self.core.room(len).await?;
            let mut claimed = None;
            if !may {
                // The wait for another client must not take the room of other files.
                self.core.give_back(u64::from(len));
                claimed = Some(self.claim(until).await?);
                self.core.dirty.overdraw(len);
            }
            if Call::is_withdrawn() {
                self.core.give_back(u64::from(len));
                return Err(Error::Interrupted);
            }
            if self.is_held_back(offset, len) {
                self.core.give_back(u64::from(len));
                (charge, may) = (None, false);
                continue;
            }
            // After the claim: the write lease names the file's quota, which a rename may have changed.
            charge = charge
                .filter(|charge| self.is_in_scope(charge))
                .or_else(|| self.try_charge(len));
            if charge.is_none() {
                drop(claimed);
                self.core.give_back(u64::from(len));
                let charged = self.charge(offset, len, (until, gives_up)).await?;
                (charge, write_through) = (Some(charged.0), charged.1);
                if write_through && self.has_accepted() {
                    // A refusal of this write must not concern earlier ones.
                    self.flush().await?;
                }
                may = self.may_write();
                continue;
            }
            let kind = if write_through || is_synced {
                Put::WriteThrough
            } else {
                Put::Write
            };
            let put = self.put(offset, data, kill_privileges, kind, &mut charge);
            drop(claimed);
            if let Some(at) = put? {
                if write_through {
                    self.flush().await?;
                    self.check(&mut errors)?;
                }
                return Ok(at);
            }
            may = false;
        }
    }

    /// Waits until other clients have committed the mapped pages that a recall may pass. They would
    /// otherwise replace the result of a change that needs no write lease.
    pub(in crate::file) async fn await_withheld(self: &Arc<Self>) -> Result<(), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        let granted = self.state.lock().lease.granted();
        while !self.may_write() && self.state.lock().lease.granted() == granted {
            self.claim(until).await?;
        }
        Ok(())
    }

    /// Requests the write lease in the background. The read leases of other clients then no longer
    /// prevent a delegation of the file's locks.
    pub(crate) fn claim_soon(self: &Arc<Self>) {
        let file = self.clone();
        let until = Instant::now() + self.core.settings.operation_timeout;
        task::spawn_on(&self.core.runtime, async move {
            if let Err(error) = file.claim(until).await {
                tracing::debug!(inode = %file.inode, "no write lease for locks: {error}");
            }
        });
    }

    /// Requests the write lease. It may already be recalled when this returns.
    async fn claim(self: &Arc<Self>, until: Instant) -> Result<PendingWrite<'_>, Error> {
        self.log_open().await?;
        let gave_up = || self.gave_up("the write lease");
        let claiming = timeout_at(until, self.claiming.lock()).await;
        let _one_for_all = claiming.map_err(|_| gave_up())?;
        if self.may_write() {
            return Ok(PendingWrite::of(self));
        }
        // Finish releasing the previous lease first.
        let given_back = |file: &File| file.state.lock().lease.takes_writes();
        self.wait_until(given_back, until, "the release of the previous write lease")
            .await?;
        self.settled().await?;
        self.check_lost()?;
        let inode = self.inode;
        let asked = ask!(self.core.master, "the write lease", claim(inode));
        let reply = timeout_at(until, asked).await.map_err(|_| gave_up())?;
        let Reply {
            source,
            writes,
            answer,
        } = reply?;
        self.core.attrs.learn(&answer.attr, source, self.core.now());
        self.learn(answer, source.index);
        if writes.is_none() {
            // The master refuses at once for as long as another client's change is pending.
            sleep(POLL_INTERVAL).await;
        }
        let owed = PendingWrite::of(self);
        self.note_claim(source, writes);
        self.progress.notify_waiters();
        Ok(owed)
    }

    /// Records the write lease granted in a reply, unless it has been released since.
    pub(crate) fn note_claim(&self, source: Source, writes: Option<u64>) {
        let attrs = &self.core.attrs;
        let keeps = |stamp| attrs.keeps_claim(self.inode, stamp);
        let Some(number) = writes.filter(|_| source.stamp.is_some_and(keeps)) else {
            return;
        };
        let now = self.core.now();
        let mut state = self.state.lock();
        let scope = Scope {
            quota: source.quota,
            policy: state.committed.attr.policy,
        };
        state.account = Some(self.core.grants.account(scope));
        let session_lives = !state.session.ended.is_cancelled();
        state.lease.grant(number, now, session_lives);
    }

    /// Drops a write lease whose granting master is gone. The next write claims it again.
    pub(crate) fn claim_is_over(&self) {
        self.state.lock().lease.end();
    }

    /// Waits briefly for the recalled lease `number` to arrive and be used once.
    pub(crate) async fn until_used(&self, number: u64) {
        let used = |file: &File| {
            let state = file.state.lock();
            let coming = state.lease.granted() < number && file.claiming.try_lock().is_err();
            !coming && !state.lease.has_pending_writes()
        };
        let until = Instant::now() + USE_WAIT;
        if self.wait_until(used, until, "a write").await.is_err() {
            tracing::debug!(inode = %self.inode, "a write lease was not used");
        }
    }

    /// Waits briefly until the contended lease `number` has been used enough to justify a handover.
    pub(crate) async fn until_used_up(&self, number: u64) {
        self.until_used(number).await;
        while self
            .state
            .lock()
            .lease
            .defers_handover(number, self.core.now())
        {
            sleep(POLL_INTERVAL).await;
        }
    }
}
