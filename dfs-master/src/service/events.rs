//! The long poll that renews a session, takes its acknowledgements and delivers its events.

use super::caller::MasterService;
use dfs_proto::{activity::ActivityReport, error::FsError, id::SessionId, session::Events};
use std::time::Duration;

impl MasterService {
    pub(super) async fn poll(
        &self,
        session: SessionId,
        after: u64,
        seen: u64,
        activity: Option<ActivityReport>,
    ) -> Result<Events, FsError> {
        let leader = &self.leader;
        let ended = || FsError::SessionEnded(session);
        let round_trip = leader.sessions.table.lock().silence(session, leader.now());
        self.renew(session)?;
        if let Some(report) = activity {
            (leader.repair.cold.lock().pace).note_mount(&report, leader.now());
            leader.activity.note_mount(session, report, leader.now());
        }
        // A stopped log ends this master, but must not end the session.
        let last = leader.host.group.last();
        let last = last.ok_or_else(|| FsError::Unavailable("the log has stopped".to_owned()))?;
        if !leader.positions.has(seen, last) {
            tracing::warn!(%session, seen, "session ended: it saw changes lost in a power cut");
            leader.sessions.end_session(session).await?;
            return Err(ended());
        }
        leader.sessions.resume_session(session).await?;
        leader.sessions.table.lock().note_known(session);
        leader.sessions.check_lapse(session)?;
        let (confirms, mut news) = {
            let mut session_table = leader.sessions.table.lock();

            let before = session_table.is_confirmed(session);
            // Drops the acknowledged events.
            session_table.after(session, after).ok_or_else(ended)?;
            let confirms = before != session_table.is_confirmed(session);
            (confirms, session_table.watch(session).ok_or_else(ended)?)
        };
        if confirms {
            leader.sessions.clear_overtaken(session).await?;
        }
        // A timeout is no error: the reply still renews the session. A newly confirmed session is
        // waiting for that reply, so it gets one immediately.
        let (is_short, is_brief) = {
            let table = leader.sessions.table.lock();
            (table.has_short_leases(session), table.is_brief(session))
        };
        let hang = match (confirms, is_short || leader.host.group.is_replicated()) {
            (true, _) => Duration::ZERO,
            _ if is_brief => leader.timing().brief().poll(),
            (false, true) => leader.timing().shortened().poll(),
            (false, false) => leader.timing().poll(),
        };
        // A lease must outlast two polls, so those of a distant session return sooner.
        let hang = hang.saturating_sub(round_trip.unwrap_or_default());
        let _ = tokio::time::timeout(hang, news.wait_for(|last| *last > after)).await;
        self.renew(session)?;
        leader.sessions.check_lapse(session)?;
        let batch = leader
            .sessions
            .table
            .lock()
            .after(session, after)
            .ok_or_else(ended)?;
        Ok(Events {
            last: batch.last,
            synced_index: leader.positions.position(leader.standby.durable()),
            now: leader.proposer.now(),
            events: batch.events,
        })
    }
}
