//! Decides when a file asks for the redo block, and records its use of that block. Pure.

use std::time::Duration;

/// The small syncs in a row after which more are expected. A journal that lives for one transaction has two.
const SYNCS_MIN: u32 = 3;
/// A longer pause between two syncs ends the row.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct RedoUse {
    syncs: u32,
    synced_at: Duration,
    /// The span that has admitted the file, and the number of its write lease at that time.
    pub(crate) admitted: Option<(u64, u64)>,
    /// A commit is on its way to the redo block.
    pub(crate) is_appending: bool,
    /// The requests for the file's layout. Their replies would lack a redo commit, so none begins.
    pub(crate) queries: u32,
}

impl RedoUse {
    /// Counts a small sync. Returns whether the file should be admitted.
    pub(crate) fn note_sync(&mut self, now: Duration) -> bool {
        let is_in_row = now < std::mem::replace(&mut self.synced_at, now) + PAUSE_MAX;
        self.syncs = SYNCS_MIN.min(if is_in_row { self.syncs + 1 } else { 1 });
        self.syncs == SYNCS_MIN
    }
}
