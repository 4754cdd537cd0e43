//! The parts of the connection that serve a group of masters: the changing leader, its saved
//! addresses, its confirmation and short leases.

use super::{Lane, Master, MasterLink, REPORT_MAX};
use crate::link::session::Session;
use dfs_host::threads;
use dfs_proto::{
    change::Logged,
    error::FsError,
    id::COUNTER_BITS,
    wire::{Address, DialError, Masters, PoolSettings, Remembered, Target, within},
};
use std::{pin::pin, sync::atomic::Ordering, time::Duration};
use tarpc::{client::RpcError, context::Context};
use tokio::time::sleep;

/// Interval between checks for a session that has not yet announced its short leases.
const SHORTEN_INTERVAL: Duration = Duration::from_millis(250);

/// A lost packet on a distant link delays a renewal for this long beyond the lease.
const LATE_RENEWAL: Duration = Duration::from_secs(2);

/// Polls these masters, and those that an earlier process of this identity has learned.
pub(super) fn follow(settings: &PoolSettings, configured: Vec<Address>) -> Masters {
    let identity = Vec::from_iter(settings.keyring.folder());
    let ours = settings.keyring.credentials().map(|own| own.filesystem());
    let remembered = Remembered::find(&configured, &identity);
    let remembered = remembered.filter(|group| ours.is_none_or(|ours| ours == group.filesystem.0));
    Masters::follow(settings.clone(), configured, remembered)
}

impl Master {
    pub(crate) fn masters(&self) -> &Masters {
        &self.masters
    }

    /// Whether a lone master is silent, and this client could verify one at another address.
    pub(crate) fn may_have_moved(&self) -> bool {
        self.lease.ends_by(self.clock.monotonic())
            && !self.masters.are_several()
            && self.keyring().principal().is_some()
    }

    /// Whether the lease has expired, and the last call has failed or no renewal has followed.
    pub(crate) fn is_silent(&self) -> bool {
        let late = match self.is_linked.load(Ordering::Relaxed) {
            true => LATE_RENEWAL,
            false => Duration::ZERO,
        };
        self.lease
            .ends_by(self.clock.monotonic().saturating_sub(late))
    }

    /// Connects to the leader, or to its successor if one is announced meanwhile.
    pub(super) async fn dial(&self, lane: Lane) -> Result<(Target, MasterLink), DialError> {
        loop {
            let target = self.masters.target().await?;
            self.distance.note_addresses(&target.addresses);
            let dialing = async {
                match lane {
                    Lane::Requests => {
                        // A new link may lead to a new master, even if no call has failed.
                        if !self.pool.has_control(&target.addresses) {
                            self.note_link_lost();
                        }
                        self.pool.control(&target.addresses).await
                    }
                    Lane::Events => self.pool.bulk(&target.addresses, 0).await,
                }
            };
            let dialed = target.until_superseded(pin!(dialing)).await;
            if let Some(client) = dialed {
                return Ok((target, client?));
            }
        }
    }

    /// The term of the next renewal. A session never returns to long leases.
    pub(crate) fn lease_term(&self, session: &Session) -> Duration {
        let is_group = self.masters.are_several();
        match session
            .has_short_leases
            .fetch_or(is_group, Ordering::AcqRel)
            || is_group
        {
            _ if session.is_brief => session.timing.brief().lease,
            true => session.timing.short_lease(),
            false => session.timing.lease,
        }
    }

    /// Sends a query, whose reply a deposed leader may send without a confirmation (M1).
    ///
    /// A successor changes nothing until this session has acknowledged it, or its lease has expired
    /// (M6). If neither had happened at the request, the reply is as current as the cache. Otherwise
    /// this has the leader confirmed, on the same link.
    pub(super) async fn checked<T>(
        &self,
        session: &Session,
        (link, context): (MasterLink, Context),
        query: impl Future<Output = Result<Result<Logged<T>, FsError>, RpcError>>,
    ) -> Result<Result<Logged<T>, FsError>, RpcError> {
        // The lease comes first: a successor's renewal follows the acknowledgement.
        let is_leased = !self.lease.left(self.clock.monotonic()).is_zero();
        let latest = [&self.heard, &self.seen_index].map(|one| one.load(Ordering::Acquire));
        let sent = self.clock.monotonic();
        let reply = query.await?;
        self.distance
            .sample(self.clock.monotonic().saturating_sub(sent));
        // A refusal is confirmed, and a reply without a position describes no file.
        let epoch = reply
            .as_ref()
            .map_or(0, |logged| logged.index >> COUNTER_BITS);
        let is_covered = is_leased
            && latest.iter().all(|one| one >> COUNTER_BITS <= epoch)
            && session.confirmed_epoch.load(Ordering::Relaxed) == epoch;
        if is_covered || epoch == 0 {
            return Ok(reply);
        }
        let confirmed = Box::pin(link.confirm(context, session.id)).await?;
        Ok(confirmed.and_then(|()| {
            session.confirmed_epoch.store(epoch, Ordering::Relaxed);
            reply
        }))
    }

    /// Moves an accepted position into the leader's epoch, because masters forget old epochs.
    pub(super) fn note_accepted(&self, seen: u64, synced: u64) {
        let begin = synced >> COUNTER_BITS << COUNTER_BITS | 1;
        if seen < begin && begin <= synced && self.masters.are_several() {
            let (index, order) = (&self.seen_index, Ordering::AcqRel);
            let _ = index.compare_exchange(seen, begin, order, Ordering::Acquire);
        }
    }

    /// Saves each membership and mark beside the identity, for the next process. Never returns.
    pub(crate) async fn remember_masters(&self) {
        let mut known = None;
        loop {
            let group = self.masters.changed(known.as_ref()).await;
            let warns = group.is_other_than(known.as_ref());
            known = Some(group.clone());
            if let Some(folder) = self.keyring().folder()
                && let Ok(Err(error)) = threads::blocking(move || group.save(&folder)).await
                && warns
                && error.kind() != std::io::ErrorKind::ReadOnlyFilesystem
            {
                tracing::warn!(
                    "cannot save the masters' addresses beside the identity: {error}; list all of \
                     them in the setting `master`"
                );
            }
        }
    }

    /// Tells the leader of each session's short leases, once its last long one has nearly run out.
    /// Never returns.
    pub(crate) async fn shorten_leases(&self) {
        self.masters.changed(None).await;
        let mut told = None;
        loop {
            if let Some(session) = self.live_session().filter(|live| told != Some(live.id))
                && session.has_short_leases.load(Ordering::Acquire)
                && self
                    .lease
                    .ends_by(self.clock.monotonic() + session.timing.short_lease())
                && let Ok((target, client)) = self.dial(Lane::Requests).await
                && let Ok(Ok(())) = target
                    .call(client.shorten_leases(within(REPORT_MAX), session.id))
                    .await
            {
                told = Some(session.id);
            }
            sleep(SHORTEN_INTERVAL).await;
        }
    }
}
