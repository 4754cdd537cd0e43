//! Background tasks: session events and recalls, write-back, lazy closes, syncs, access times,
//! bad-replica reports and renewed certificates.
//!
//! All tasks stop with the client.

mod events;
pub(crate) mod late;
mod redo;
pub(crate) mod resume;
pub(crate) mod save;
mod send;
mod volumes;
mod window;

use self::resume::next_session;
use crate::{
    error::Error,
    file::{
        core::Core,
        flush::traffic,
        send::park,
        table::{IDLE_SCAN_INTERVAL, Table, scan_interval},
    },
    link::{Session, Tally},
};
use dfs_proto::{
    change::{ACCESSES_MAX, Change},
    session::{BadReplica, Event, Events, FLUSH_PROGRESSES},
    timing::CLOSE_DELAY,
};
use futures::future::{BoxFuture, FutureExt, join, join_all};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Dirty bytes are sent at this age.
const DIRTY_AGE: Duration = Duration::from_secs(1);

/// Delay for batching access-time updates.
const ACCESS_DELAY: Duration = Duration::from_secs(1);

/// Interval between session renewals while a recall is processed.
const RENEWAL: Duration = Duration::from_secs(2);

/// Retry interval for an unreachable master.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// Interval between background syncs of committed data.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between pings of ejected minions.
const VISIT_INTERVAL: Duration = Duration::from_secs(1);

/// The part of the cache holder's content that came from an earlier process.
pub(crate) struct StaleCache {
    /// Cancelled once the cache holder takes invalidations.
    pub(crate) attached: CancellationToken,
    /// The monotonic time at which its names and attributes expire.
    pub(crate) until: Duration,
}

impl StaleCache {
    /// Invalidates the pages of open files, and outwaits the rest. No event is acknowledged before (J3).
    async fn clear(self, core: &Arc<Core>, table: &Arc<Table>, session: &Arc<Session>) {
        self.attached.cancelled().await;
        if session.ended.is_cancelled() {
            return;
        }
        continue_files(core, table, session).await;
        events::answer(
            core,
            table,
            (session, 0),
            vec![Event::ForgetAll],
            core.master.losses(),
        )
        .await;
        let left = self
            .until
            .saturating_sub(core.now())
            .min(session.timing.lease);
        session.ended.run_until_cancelled(sleep(left)).await;
    }
}

/// Spawns all background tasks.
pub(crate) fn start(
    core: &Arc<Core>,
    table: &Arc<Table>,
    (session, stale): (Arc<Session>, Option<StaleCache>),
    bad: mpsc::Receiver<BadReplica>,
) {
    let stop = &core.master.stopped;
    let spawn = |task: BoxFuture<'static, ()>| {
        let task = stop.clone().run_until_cancelled_owned(task);
        core.runtime.spawn(task);
    };
    let (renewer, c, t) = (core.master.renewer(), core.clone(), table.clone());
    spawn(watch(core.clone(), table.clone(), session, stale).boxed());
    spawn(async move { renewer.run().await }.boxed());
    let master = core.master.clone();
    spawn(
        async move {
            join(master.remember_masters(), master.shorten_leases())
                .await
                .0
        }
        .boxed(),
    );
    spawn(age(core.clone(), table.clone()).boxed());
    spawn(close(core.clone(), table.clone()).boxed());
    spawn(close_removed(core.clone(), table.clone()).boxed());
    spawn(async move { window::run(&c, &t).await }.boxed());
    let (c, t) = (core.clone(), table.clone());
    spawn(async move { redo::run(&c, &t).await }.boxed());
    spawn(sync(core.clone()).boxed());
    spawn(return_locks(table.clone()).boxed());
    spawn(seek_master(core.clone()).boxed());
    spawn(measure(core.clone()).boxed());
    spawn(visit(core.clone()).boxed());
    spawn(access(core.clone()).boxed());
    spawn(report(core.clone(), bad).boxed());
    spawn(return_space(core.clone()).boxed());
    spawn(volumes::guard(core.clone(), table.clone()).boxed());
}

/// Long-polls the master for events, and opens a new session when the current one ends.
async fn watch(core: Arc<Core>, table: Arc<Table>, first: Arc<Session>, stale: Option<StaleCache>) {
    let mut session = first;
    let mut after = 0;
    let mut losses = core.master.losses();
    if let Some(stale) = stale {
        tokio::select! {
            () = stale.clear(&core, &table, &session) => {}
            () = renew(&core, &table, &session, after, losses.clone()) => {}
        }
    }
    let (backlog, mut revision) = (&core.master.backlog, 0);
    loop {
        if session.ended.is_cancelled() {
            (session, after) = (next_session(&core, &table, &session).await, 0);
        }
        losses.mark_unchanged();
        if let Some(grant) = core.master.take_grant() {
            core.minions.learn(grant.roster);
        }
        if std::mem::replace(&mut revision, backlog.revision()) != revision
            || backlog.is_interrupted()
        {
            tokio::select! {
                biased;
                () = continue_files(&core, &table, &session) => continue,
                () = renew(&core, &table, &session, after, losses.clone()) => {}
            }
        }
        let reply = tokio::select! {
            biased;
            () = backlog.until(|backlog| backlog.revision() != revision) => continue,
            () = session.ended.cancelled() => continue,
            reply = core.master.events(&session, after) => reply,
        };
        match reply {
            Ok(Events {
                last, mut events, ..
            }) => {
                events.extend(core.master.missing_event());
                finish_releases(&table, &events).await;
                // Continue renewing, so that slow processing does not expire the session.
                tokio::select! {
                    () = events::answer(&core, &table, (&session, last), events, losses.clone()) => {}
                    () = renew(&core, &table, &session, after, losses.clone()) => {}
                    () = window::limit_recall(&core, &session) => {}
                }
                core.master.note_heard(&session, last);
                after = last;
            }
            Err(_) if backlog.is_interrupted() => {}
            Err(error) => {
                tracing::debug!("event poll failed: {error}");
                core.master.masters().pause(RECONNECT_INTERVAL).await;
            }
        }
    }
}

/// Brings the open files up to the backlog's round, unless the session ends first.
async fn continue_files(core: &Core, table: &Table, session: &Arc<Session>) {
    let work = async {
        while core.master.backlog.is_interrupted() {
            resume::complete_round(core, table, session).await;
        }
        resume::resume_files(core, table, session).await;
    };
    session.ended.run_until_cancelled(work).await;
}

/// Releases the locks of closed handles on the files that other sessions contend for.
async fn finish_releases(table: &Table, events: &[Event]) {
    let files = events.iter().filter_map(|event| match event {
        Event::LockContended(inode) => table.get(*inode),
        _ => None,
    });
    join_all(files.map(|file| async move { file.finish_releases().await })).await;
}

/// Renews the session periodically without acknowledging events. Also renews at once after a link
/// failure. A new master serves nothing before it knows the session, not even the requests that
/// complete a recall.
async fn renew(
    core: &Arc<Core>,
    table: &Arc<Table>,
    session: &Arc<Session>,
    after: u64,
    mut losses: watch::Receiver<u64>,
) {
    let (mut committed, mut moved) = (0, traffic(core));
    loop {
        let interval = RENEWAL.min(core.master.lease_term(session) / 3);
        let is_linked = timeout(interval, losses.changed()).await.is_err();
        if is_linked && table.all().iter().any(|file| file.is_stuck()) {
            // The recall cannot be acknowledged, so the master must see the leases expire.
            continue;
        }
        if std::mem::replace(&mut moved, traffic(core)) < moved {
            let (master, session) = (core.master.clone(), session.clone());
            core.runtime
                .spawn(async move { master.committed(&session, FLUSH_PROGRESSES).await });
        }
        let reply = loop {
            match core.master.events(session, after).await {
                Ok(reply) => break reply,
                Err(error) => tracing::debug!("session renewal failed: {error}"),
            }
            if session.ended.is_cancelled() {
                return std::future::pending().await;
            }
            core.master.masters().pause(RECONNECT_INTERVAL).await;
        };
        if reply.last > committed && reply.events.contains(&Event::ForgetAll) {
            committed = reply.last;
            let (core, table, session) = (core.clone(), table.clone(), session.clone());
            // This may be slow, and must continue after the renewal loop is cancelled.
            core.runtime.clone().spawn(async move {
                events::commit_all(&core, &table, (&session, committed)).await;
            });
        }
    }
}

/// Flushes aged dirty data, or all of it when writers wait for buffer space.
async fn age(core: Arc<Core>, table: Arc<Table>) {
    let mut tick = interval(DIRTY_AGE / 4);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let age = tokio::select! {
                    _ = tick.tick() => {
        park(&core, || table.all());
        table.log_lasting_opens(&core);
        DIRTY_AGE
        }
                    () = core.pressed.notified() => Duration::ZERO,
                };
        for inode in core.aged(age) {
            if let Some(file) = table.get(inode) {
                file.aged();
            }
        }
    }
}

/// Maximum delegations that one visit ends, so that tickets remain for programs.
const RETURNS_MAX: usize = 256;

/// Ends idle delegations of locks. Another client's next lock would otherwise wait for a paused session.
async fn return_locks(table: Arc<Table>) {
    loop {
        sleep(VISIT_INTERVAL).await;
        let files = table.all();
        join_all(
            files
                .iter()
                .filter(|file| file.locks.take_idle())
                .take(RETURNS_MAX)
                .map(|file| file.give_up_locks()),
        )
        .await;
    }
}

/// Answers recalls of space grants: starts a flush of all files, and returns the unspent credit.
async fn return_space(core: Arc<Core>) {
    loop {
        core.grants.recalled.notified().await;
        core.pressed.notify_one();
        if let Err(error) = core.grants.give_back(&core.master).await {
            tracing::debug!("space grants were not returned: {error}");
        }
    }
}

async fn close(core: Arc<Core>, table: Arc<Table>) {
    let (mut renewed, mut pruned) = (core.now(), core.now());
    loop {
        if core.now() > pruned + dfs_proto::timing::LEASE_USED_FOR {
            pruned = core.now();
            (core.attrs).drop_expired(pruned, |inode| table.get(inode).is_some());
        }
        // Also wake periodically to expire retained files.
        let _ = timeout(
            scan_interval(table.has_acquired()),
            table.released.notified(),
        )
        .await;
        let mut next = Some(CLOSE_DELAY);
        while let Some(pause) = next {
            let _ = timeout(pause, table.awaited.notified()).await;
            // The leases protect late changes until their delivery.
            core.master.backlog.until_clear_for(&[]).await;
            // Rate-limited, because it scans all files.
            if core.now() > renewed + IDLE_SCAN_INTERVAL {
                table.renew(&core);
                dfs_proto::wire::trim_buffers();
                renewed = core.now();
            }
            next = table.close_idle(&core).await.unwrap_or_else(|error| {
                tracing::warn!("could not close files at the master; retrying: {error}");
                Some(CLOSE_DELAY)
            });
        }
    }
}

/// Sends the deferred removals and the lazy closes whenever a quota has refused a request.
async fn close_removed(core: Arc<Core>, table: Arc<Table>) {
    loop {
        let _waiting = core.master.removals.awaited().await;
        core.cache_holder.deliver_releases().await;
        // The leases protect late changes until their delivery.
        if core.master.drain_current().await.is_err() || core.master.backlog.is_pending() {
            continue;
        }
        while matches!(table.close_idle(&core).await, Ok(Some(Duration::ZERO))) {}
        if let Some(session) = core.master.live_session() {
            window::close_directories(&core, &session).await;
        }
        // The other tasks may have closes in flight.
        drop(core.closing.write().await);
    }
}

async fn sync(core: Arc<Core>) {
    let mut tick = interval(SYNC_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if let Ok(session) = core.master.session().await {
            core.blocks.sync_and_report(&session).await;
        }
    }
}

async fn access(core: Arc<Core>) {
    let accesses = &core.attrs.accesses;
    loop {
        while accesses.are_reported() {
            accesses.came.notified().await;
        }
        sleep(ACCESS_DELAY).await;
        report_accesses(&core).await;
    }
}

/// Reports pending access times to the master. Undelivered updates remain for the next round.
pub(crate) async fn report_accesses(core: &Core) {
    let accesses = &core.attrs.accesses;
    for unreported in accesses.unreported().chunks(ACCESSES_MAX) {
        let reply = async {
            let session = core.master.session().await?;
            let change = Change::Access {
                accesses: unreported.to_vec(),
            };
            core.master.change(&session, change).await
        };
        match reply.await {
            Ok(_) => accesses.note_reported(unreported),
            Err(error @ Error::Refused(_)) => {
                tracing::debug!("access-time updates rejected: {error}");
                accesses.note_reported(unreported);
            }
            Err(error) => return tracing::debug!("access-time updates not delivered: {error}"),
        }
    }
}

async fn report(core: Arc<Core>, mut bad: mpsc::Receiver<BadReplica>) {
    let mut replicas = Vec::new();
    while bad.recv_many(&mut replicas, 64).await > 0 {
        let bad = std::mem::take(&mut replicas);
        core.master.report_bad(bad).await;
    }
}

/// Learns from the minions that a lone master was recovered elsewhere, or has a new address.
async fn seek_master(core: Arc<Core>) {
    for turn in (0..=u16::MAX).cycle() {
        sleep(VISIT_INTERVAL).await;
        if core.master.may_have_moved()
            && let Some(address) = core
                .minions
                .ask_for_master(turn.into(), VISIT_INTERVAL)
                .await
        {
            core.master.masters().hint(&address);
        }
    }
}

/// Pings ejected minions and logs the hedged-read counters.
async fn visit(core: Arc<Core>) {
    let mut tick = interval(VISIT_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        core.minions.visit().await;
        if let Some(tally) = core.minions.news() {
            let Tally {
                reads,
                hedged,
                won,
                passed,
                trials,
            } = tally;
            tracing::debug!(
                reads,
                hedged,
                won,
                passed,
                trials,
                "reads of minions so far"
            );
        }
    }
}

/// Measures the distances, and reports their changes.
async fn measure(core: Arc<Core>) {
    loop {
        core.master.learn_epoch().await;
        core.minions.measure(Duration::MAX).await;
        core.master.report_distances(core.minions.far()).await;
        sleep(VISIT_INTERVAL).await;
    }
}
