//! The measured distance to the leader, and the optional calls that save round trips and transfers.

use super::{Lane, Master, REPORT_MAX};
use crate::link::Reply;
use dfs_proto::{
    attr::Attr,
    change::Logged,
    error::FsError,
    id::{COUNTER_BITS, InodeId, MinionId, SessionId},
    service::MasterClient,
    session::{
        Event, Events,
        acquire::{Acquired, Acquisition, Distances, EpochTimes, Survey},
    },
    time::Timestamp,
    view::Permissions,
    wire::{Address, within},
};
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    time::Duration,
};
use tarpc::{client::RpcError, context::Context};
use tokio::time::timeout;

/// The round trip from which the leader counts as distant.
const DISTANT: Duration = Duration::from_millis(5);

/// The slow queries in a row that outweigh a quick one. A query can also wait for a disk or a writer.
const SLOW_QUERIES: u32 = 32;

/// A lease that has expired for less is only late, as on a slow link. A restore takes longer.
const GAP_MIN: Duration = Duration::from_millis(500);

/// The state of the measurement.
#[derive(Debug, Default)]
pub(super) struct Distance {
    /// The slow queries that are still needed.
    doubts: AtomicU32,
    uses_tcp: AtomicBool,
    /// The last report, with its session and epoch.
    reported: Mutex<Option<((SessionId, u64), Distances)>>,
    /// The last known epoch with its time, and the session that has asked for it.
    epoch: Mutex<Option<(SessionId, u64, Timestamp)>>,
}

impl Distance {
    pub(super) fn sample(&self, took: Duration) {
        let left = self.doubts.load(Relaxed).saturating_sub(1);
        self.doubts
            .store(if took < DISTANT { SLOW_QUERIES } else { left }, Relaxed);
    }

    pub(super) fn note_addresses(&self, addresses: &[Address]) {
        let uses_tcp = matches!(
            addresses.first(),
            Some(Address::Tcp(_) | Address::Relayed(_))
        );
        self.uses_tcp.store(uses_tcp, Relaxed);
    }
}

impl Master {
    /// Whether no recent query was quick.
    pub(crate) fn is_distant(&self) -> bool {
        self.distance.uses_tcp.load(Relaxed) && self.distance.doubts.load(Relaxed) == 0
    }

    pub(crate) async fn survey(&self, request: &Survey) -> Option<Reply<Vec<Acquired>>> {
        self.ask_once(|client, context, id| async move {
            client.survey(context, id, request.clone()).await
        })
        .await
    }

    pub(crate) async fn preview(&self, request: &Acquisition) -> Option<Reply<Vec<Acquired>>> {
        self.ask_once(|client, context, id| async move {
            client.preview(context, id, request.clone()).await
        })
        .await
    }

    pub(crate) async fn revalidate(&self, inodes: &[InodeId]) -> Option<Reply<Vec<Attr>>> {
        self.ask_once(|client, context, id| async move {
            client.revalidate(context, id, inodes.to_vec()).await
        })
        .await
    }

    pub(crate) async fn permissions(&self, inode: InodeId) -> Option<Reply<Permissions>> {
        self.ask_once(
            |client, context, id| async move { client.permissions(context, id, inode).await },
        )
        .await
    }

    pub(crate) async fn epoch_times(&self) -> Option<Reply<EpochTimes>> {
        self.ask_once(|client, context, id| async move { client.epoch_times(context, id).await })
            .await
    }

    /// Learns the time of the present epoch, for [`Master::unless_restored`].
    pub(crate) async fn learn_epoch(&self) -> Option<()> {
        let (session, epoch) = (self.live_session()?.id, self.synced_index() >> COUNTER_BITS);
        let known = *self.distance.epoch.lock();
        if known.is_none_or(|(asker, known, _)| asker != session || known < epoch) {
            let (epoch, time) = self.epoch_times().await?.answer.0.pop()?;
            *self.distance.epoch.lock() = Some((session, epoch, time));
        }
        Some(())
    }

    /// Awaits a poll for events. The session counts as ended if the cluster was restored from images in a gap.
    ///
    /// Such a leader can have the session, and repeat the numbers of the epoch and of its events. It would
    /// recall nothing. The poll therefore also fails if the leader refuses the question.
    pub(super) async fn unless_restored(
        &self,
        (link, wait): (&MasterClient, Duration),
        session: SessionId,
        polling: impl Future<Output = Result<Result<Events, FsError>, RpcError>>,
    ) -> Result<Result<Events, FsError>, RpcError> {
        let reply = polling.await?;
        let is_gap = self
            .lease
            .ends_by(self.clock.monotonic().saturating_sub(GAP_MIN))
            && reply
                .as_ref()
                .is_ok_and(|reply| !reply.events.contains(&Event::ForgetAll));
        let known = self
            .distance
            .epoch
            .lock()
            .filter(|(asker, ..)| *asker == session);
        let Some((_, epoch, time)) = known.filter(|_| is_gap) else {
            return Ok(reply);
        };
        let times = Box::pin(link.epoch_times(within(wait), session)).await?;
        let is_repeated = |one: &(u64, Timestamp)| one.0 == epoch && one.1 != time;
        Ok(
            times.and_then(|times| match times.answer.0.iter().any(is_repeated) {
                true => Err(FsError::SessionEnded(session)),
                false => reply,
            }),
        )
    }

    /// Reports the distances, unless the leader has them.
    pub(crate) async fn report_distances(&self, far: Vec<MinionId>) -> Option<()> {
        let to = (self.live_session()?.id, self.synced_index() >> COUNTER_BITS);
        let distances = &Distances {
            is_distant: self.is_distant(),
            far,
        };
        let known = self
            .distance
            .reported
            .lock()
            .clone()
            .filter(|(last, _)| *last == to);
        if *distances != known.map(|(_, known)| known).unwrap_or_default() {
            self.ask_once(|client, context, id| async move {
                client.distances(context, id, distances.clone()).await
            })
            .await?;
            *self.distance.reported.lock() = Some((to, distances.clone()));
        }
        Some(())
    }

    /// Sends a query whose failure costs only speed.
    async fn ask_once<T, Answer>(
        &self,
        ask: impl Fn(MasterClient, Context, SessionId) -> Answer,
    ) -> Option<Reply<T>>
    where
        Answer: Future<Output = Result<Result<Logged<T>, FsError>, RpcError>>,
    {
        let (stamp, session) = (
            self.lease.stamp(),
            self.live_session().filter(|_| !self.is_silent())?,
        );
        let asking = async {
            let (target, link) = self.dial(Lane::Requests).await.ok()?;
            let query = ask(MasterClient::clone(&link), within(REPORT_MAX), session.id);
            target
                .call(self.checked(&session, (link, within(REPORT_MAX)), query))
                .await
                .ok()?
                .ok()
        };
        let logged = Box::pin(timeout(REPORT_MAX, asking)).await.ok()??;
        (!session.ended.is_cancelled()).then(|| self.reply(logged, stamp))
    }
}
