//! Obtains granted space for a write, so that `write` itself reports ENOSPC and EDQUOT.

use crate::{
    error::Error,
    file::core::Core,
    file::{File, send::lacks_space},
    write::Charge,
};
use dfs_proto::{error::FsError, extent::FileRange, session::SpaceGrant, timing::SPACE_AWAITED};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The first and the longest pause while the master waits for space to come back.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(200));

/// The longest that pages of a mapping wait for a grant. A lease recall may be waiting for them.
const MAPPED_WAIT: Duration = Duration::from_millis(200);
/// Fewer contiguous pages do not wait for space that may come back.
const MAPPED_BULK_BYTES: u32 = 128 << 10;

/// The time of a write's first refusal, or of the last advance of an eviction.
#[derive(Default)]
struct Wait(Option<Instant>);

impl Wait {
    /// Records a refusal, and returns whether the write fails with it.
    fn is_over(&mut self, why: &FsError, now: Instant) -> bool {
        self.0.take_if(|_| *why == SpaceGrant::evicting());
        now >= *self.0.get_or_insert(now) + SPACE_AWAITED
    }
}

impl File {
    /// Charges a write against existing credit.
    pub(crate) fn try_charge(&self, len: u32) -> Option<Charge> {
        let state = self.state.lock();
        self.core
            .grants
            .try_charge(state.account.as_ref()?, u64::from(len))
    }

    /// Whether a charge belongs to the file's current scope.
    pub(super) fn is_in_scope(&self, charge: &Charge) -> bool {
        let state = self.state.lock();
        state
            .account
            .as_ref()
            .is_some_and(|account| charge.is_from(account))
    }

    /// Charges a write, waiting for space that may come back. Also returns whether the write must
    /// be committed before it is acknowledged.
    pub(super) async fn charge(
        &self,
        offset: Option<u64>,
        len: u32,
        (until, gives_up): (Instant, &(dyn Fn() -> bool + Sync)),
    ) -> Result<(Charge, bool), Error> {
        self.check_lost()?;
        // Ahead of the deadline, so that the program sees the reason instead of EIO.
        let last_retry = until - self.core.settings.operation_timeout / 5;
        let mut wait = Wait::default();
        let mut pause = BACKOFF.0;
        loop {
            let asked = timeout_at(until, self.ask_space(offset, len)).await;
            match asked.map_err(|_| self.gave_up("a space grant"))?? {
                Ok(charged) => return Ok(charged),
                Err(why) if Instant::now() >= last_retry || wait.is_over(&why, Instant::now()) => {
                    return Err(why.into());
                }
                Err(_) if gives_up() => return Err(Error::Interrupted),
                Err(_) => sleep(pause).await,
            }
            pause = (pause * 2).min(BACKOFF.1);
        }
    }

    /// Charges pages of a mapping. They are already written, so a lack of space does not stop them.
    pub(crate) async fn charge_mapped(
        &self,
        offset: u64,
        len: u32,
    ) -> Result<Option<Charge>, Error> {
        let charge = self.try_charge(len);
        if charge.is_some() || self.core.master.lease.left(self.core.now()).is_zero() {
            return Ok(charge);
        }
        let asking = async {
            loop {
                match self.ask_space(Some(offset), len).await {
                    // At full speed, ungranted pages would fill the headroom before space returns.
                    Ok(Err(_)) if len >= MAPPED_BULK_BYTES => sleep(MAPPED_WAIT / 4).await,
                    asked => return asked,
                }
            }
        };
        match timeout(MAPPED_WAIT, asking).await {
            Ok(Ok(Ok((charge, _)))) => Ok(Some(charge)),
            Ok(Err(refused @ Error::Refused(_))) if !lacks_space(&refused) => {
                self.record_dropped(&mut self.state.lock().errors, &refused);
                self.core.attrs.doubt_pages(self.inode);
                self.core.cache_holder.forget_content(self.inode);
                Err(refused)
            }
            _ => Ok(None),
        }
    }

    /// Makes the next write ask for its scope, after the file has moved to another directory.
    pub(crate) fn reset_account(&self) {
        self.state.lock().account = None;
    }

    async fn ask_space(
        &self,
        offset: Option<u64>,
        len: u32,
    ) -> Result<Result<(Charge, bool), FsError>, Error> {
        let (account, offset) = {
            let state = self.state.lock();
            (
                state.account.clone(),
                offset.unwrap_or_else(|| state.size()),
            )
        };
        let write = (self.inode, FileRange::of(offset, u64::from(len)));
        let Core { master, grants, .. } = &*self.core;
        let ask = || grants.ask(master, account.clone(), write);
        let asked = master.after_removals(ask).await?;
        Ok(asked.map(|admission| {
            self.state.lock().account = Some(admission.account);
            (admission.charge, admission.write_through)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_as_long_as_an_eviction_advances() {
        let (mut wait, start) = (Wait::default(), Instant::now());
        let (full, evicting) = (FsError::NoSpace(String::new()), SpaceGrant::evicting());
        let answers = [
            (0, &full),
            (50, &evicting),
            (500, &evicting),
            (559, &full),
            (560, &full),
        ];
        let over = answers.map(|(at, why)| wait.is_over(why, start + Duration::from_secs(at)));
        assert_eq!(over, [false, false, false, false, true]);
    }
}
