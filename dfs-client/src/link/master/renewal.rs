//! The long poll that renews the session and its lease, and delivers events.

use super::{BACKOFF, Lane, Master};

use crate::{error::Error, link::session::Session};
use dfs_proto::{
    error::FsError,
    session::{Event, Events},
    wire::within,
};
use std::{
    sync::{
        Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The signs that the master's machine has returned to a snapshot of its memory.
///
/// That master has forgotten its later leases, and would recall nothing. Its links break, and its clock
/// lags. If the clock is corrected first, the master notices that itself.
#[derive(Debug, Default)]
pub(super) struct Restore {
    /// Whether a poll has failed since the last reply.
    is_possible: AtomicBool,
    is_suspected: AtomicBool,
}

impl Master {
    /// Long-polls the master for events after number `after`.
    pub(crate) async fn events(&self, session: &Session, after: u64) -> Result<Events, Error> {
        let (id, seen) = (session.id, self.seen_index.load(Ordering::Acquire));
        // The master replies within a third of the term; the rest allows for the network.
        let wait = session.timing.session / 3 + Duration::from_secs(3);
        let Ok((target, link)) = self.dial(Lane::Events).await else {
            self.is_linked.store(false, Ordering::Relaxed);
            self.restore.is_possible.store(true, Ordering::Relaxed);
            return Err(self.timed_out("events", wait, "no link to the master"));
        };
        let source = self.activity.lock().as_ref().and_then(Weak::upgrade);
        let report = source.and_then(|source| source.report());
        let sent = self.clock.monotonic();
        let round = self.backlog.fenced();
        let polling = async {
            match session.is_brief {
                true => link.brief_events(within(wait), id, after, seen).await,
                false => link.events(within(wait), id, after, seen, report).await,
            }
        };
        let reply = target
            .call(self.unless_restored((&link, wait), id, polling))
            .await;
        self.is_linked.store(reply.is_ok(), Ordering::Relaxed);
        self.restore
            .is_possible
            .fetch_or(!matches!(reply, Ok(Ok(_))), Ordering::Relaxed);
        match reply {
            Ok(Ok(events)) => {
                self.notice_restore(&events, sent);
                self.note_log_synced(events.synced_index);
                self.lease.note_events(&events, self.clock.monotonic());
                match events.events.contains(&Event::ForgetAll) {
                    // The master does not wait for this invalidation, so the renewal must not
                    // extend the stale cache.
                    true => *self.withheld.lock() = Some((sent, events.last)),
                    false => self.renew_lease(session, sent),
                }
                self.time.sample(events.now, sent, self.clock.monotonic());
                self.note_accepted(seen, events.synced_index);
                Ok(events)
            }
            Ok(Err(FsError::SessionEnded(_))) => {
                self.end(session);
                Err(Error::SessionLost)
            }
            Ok(Err(error)) => {
                self.note_refusal(session, round, &error);
                Err(error.into())
            }
            Err(error) => {
                self.pool.drop_link(&target.addresses);
                Err(self.timed_out("events", wait, &error.to_string()))
            }
        }
    }

    fn notice_restore(&self, events: &Events, sent: Duration) {
        if self.restore.is_possible.swap(false, Ordering::Relaxed)
            && self.time.has_lost_time(events.now, sent)
            && !events.events.contains(&Event::ForgetAll)
        {
            self.lease.forget_all();
            self.restore.is_suspected.store(true, Ordering::Relaxed);
        }
    }

    /// The event that a restored master does not know to send. Each suspicion yields it once.
    pub(crate) fn missing_event(&self) -> Option<Event> {
        let is_suspected = self.restore.is_suspected.swap(false, Ordering::Relaxed);
        is_suspected.then_some(Event::ForgetAll)
    }

    /// Polls for a session that is still being opened, and acknowledges nothing. If the leader has changed
    /// since the grant, the new one serves the session only after a poll. Never returns.
    pub(super) async fn introduce(&self, session: &Session) {
        loop {
            tokio::time::sleep(BACKOFF.1).await;
            // The request that waits meets the same errors.
            let _ = self.events(session, 0).await;
        }
    }

    /// Marks the events up to `number` as processed. The next view request or poll reports that.
    pub(crate) fn note_heard(&self, session: &Session, number: u64) {
        self.heard.store(number, Ordering::Release);
        self.lease.note_heard(number);
        let withheld = self.withheld.lock().take_if(|(_, last)| *last <= number);
        if let Some((sent, _)) = withheld {
            self.renew_lease(session, sent);
        }
    }
}
