//! Finds out whether another mount executes a file.
//!
//! A write to a running program kills it, and each kernel protects only its own processes. The master records no
//! execution, because that would slow down every `exec`. It asks the file's holders when a writer appears.

use super::state::Sessions;
use dfs_proto::{
    id::{InodeId, SessionId},
    session::Event,
};
use tokio::sync::broadcast::error::TryRecvError;

impl Sessions {
    /// Whether a session other than `asker` executes `file`. A silent session counts as idle.
    pub(crate) async fn is_running(&self, asker: SessionId, file: InodeId) -> bool {
        let mut reports = self.running.subscribe();
        // An open that is not logged yet has a lease (L4).
        let readers = self.leases.lock().holders(file);
        let mut holders = self.table.lock().all();
        holders.retain(|one| {
            *one != asker && (readers.contains(one) || self.holds_any(*one, &[file]))
        });
        let ask = |one| {
            Some((
                one,
                self.table
                    .lock()
                    .send_event(one, Event::LockContended(file))?,
            ))
        };
        for (holder, number) in Vec::from_iter(holders.into_iter().filter_map(ask)) {
            self.wait_until_heard(holder, number).await;
        }
        loop {
            match reports.try_recv() {
                Ok(running) if running == file => return true,
                Ok(_) | Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return false,
            }
        }
    }

    /// Passes a holder's report to the questions in progress.
    pub(crate) fn note_running(&self, file: InodeId) {
        _ = self.running.send(file);
    }
}
