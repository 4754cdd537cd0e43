//! The leader's state about sessions: their events, leases and wait queues.

use crate::{
    engine::reader::Reader,
    lease::{ClaimQueues, Leases, SessionTable},
    locks::WaitQueues,
    tables::{
        key::{Key, all},
        rows::{InodeRow, OpenRow},
        txn::{Direction, Rows},
    },
};
use dfs_proto::{error::FsError, id::SessionId, session::Event};
use parking_lot::Mutex;
use std::{ops::ControlFlow, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// Sessions read per page when a leadership begins.
const PAGE: usize = 1024;

/// The live sessions, with everything that they hold or wait for.
pub struct Sessions {
    /// The sessions.
    pub table: Mutex<SessionTable>,
    /// The sessions' leases.
    pub leases: Mutex<Leases>,
    /// Notified when a change sends recalls, or ends and releases its hold on leases.
    pub change_progress: Notify,
    /// Wait queues for write leases, and for reads of files with competing writers.
    pub claim_queues: ClaimQueues,
    /// Wait queues for file locks. Locked before the tables, never after.
    pub wait_queues: Mutex<WaitQueues>,
    /// Each quota or policy change in progress holds a clone. No directory gets a write lease
    /// meanwhile.
    pub rule_changes: Arc<()>,
    /// Held while a session's dormancy is logged, so that the log and the table agree on the order.
    pub dormancy: tokio::sync::Mutex<()>,
}

impl Sessions {
    /// Inherits the live sessions of earlier epochs from the tables, and sends each the `roster`.
    pub(super) fn inherit(
        reader: &Reader,
        epoch: u64,
        roster: &Event,
        now: Duration,
    ) -> Result<Sessions, FsError> {
        let mut table = SessionTable::of(epoch);
        let mut leases = Leases::of(epoch);
        let mut after = SessionId(0);
        loop {
            let page = reader.sessions(after, PAGE)?;
            let Some((last, _)) = page.last() else { break };
            after = *last;
            for (session, row) in page.iter().filter(|(_, row)| !row.ended) {
                table.keep(*session, now);
                table.send_event(*session, roster.clone());
                if row.dormant {
                    table.suspend(*session, now);
                }
                if row.ids.is_some() {
                    restore_write_leases(reader, &mut leases, *session, now)?;
                }
            }
        }
        Ok(Sessions {
            table: Mutex::new(table),
            leases: Mutex::new(leases),
            change_progress: Notify::new(),
            claim_queues: ClaimQueues::default(),
            wait_queues: Mutex::default(),
            rule_changes: Arc::default(),
            dormancy: tokio::sync::Mutex::default(),
        })
    }

    /// Whether a session caches nothing from earlier epochs.
    pub fn has_confirmed(&self, session: SessionId) -> bool {
        self.table.lock().is_confirmed(session) != Some(false)
    }
}

/// Restores the write leases under which a session may still hold deferred changes. Other sessions
/// then recall them as usual, which fences a silent holder (W2).
fn restore_write_leases(
    reader: &Reader,
    leases: &mut Leases,
    session: SessionId,
    now: Duration,
) -> Result<(), FsError> {
    let (view, mut deferring) = (reader.view_tables(), Vec::new());
    view.each(
        all::opens(session).prefix(),
        Direction::Up,
        |key, row: OpenRow| {
            if let (Key::Open { inode, .. }, true) = (key, row.deferring) {
                deferring.push(inode);
            }
            ControlFlow::Continue(())
        },
    )?;
    for inode in deferring {
        // Another session's open has recalled the lease. That session may have to commit first.
        if view
            .row::<InodeRow>(inode)?
            .is_some_and(|row| row.opens == 1)
        {
            leases.claim_new(session, inode, now);
        }
    }
    Ok(())
}
