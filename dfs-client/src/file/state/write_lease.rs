//! Tracks a file's write lease. Leases are numbered, because a recall may overtake its grant. Pure.
//!
//! The session then waits for the grant and performs one write, so every claim makes progress under contention.

use std::time::Duration;

/// Minimum time for which a continuous writer holds a contended lease. It is about the cost of a
/// handover and kernel invalidation, which is thus spread over many writes.
const HELD_MIN: Duration = Duration::from_millis(10);

/// A writer that pauses this long is not continuous.
const PAUSE_MAX: Duration = Duration::from_micros(500);

/// The kernel splits a large write into requests of about 1 MiB, with longer pauses. These limits
/// apply after a request of at least this size, so that a handover rarely splits a system call.
const PART_BYTES_MIN: usize = 1000 << 10;
const PART_HELD_MIN: Duration = Duration::from_millis(20);
const PART_PAUSE_MAX: Duration = Duration::from_millis(5);

/// The client's side of a write lease.
#[derive(Debug, Default)]
pub(crate) struct WriteLease {
    held: bool,
    /// The numbers of the last granted and the last released lease.
    granted: u64,
    released: u64,
    /// The times of the last grant and the last write.
    granted_at: Duration,
    written_at: Duration,
    /// The last write may be a part of a larger one.
    is_part: bool,
    /// Writes that claimed the lease and are not buffered yet.
    pending_writes: u32,
    /// The lease is being released, so writes wait.
    recalling: bool,
    /// A change other than a commit is in progress, so writes wait.
    changing: bool,
}

impl WriteLease {
    /// Whether the lease is held and not being released.
    pub(crate) fn is_usable(&self) -> bool {
        self.held && !self.recalling
    }

    /// Whether no recall or change blocks writes.
    pub(crate) fn takes_writes(&self) -> bool {
        !self.recalling && !self.changing
    }

    /// Returns the number of the last granted lease.
    pub(crate) fn granted(&self) -> u64 {
        self.granted
    }

    /// Records the grant of lease `number`. It is void after its release or its session's end.
    pub(crate) fn grant(&mut self, number: u64, now: Duration, session_lives: bool) {
        if number > self.granted {
            self.granted = number;
            self.granted_at = now;
        }
        self.held |= number > self.released && session_lives;
    }

    /// Drops the lease without a recall, because its session or master is gone.
    pub(crate) fn end(&mut self) {
        self.held = false;
    }

    pub(crate) fn begin_recall(&mut self) {
        self.recalling = true;
    }

    /// Releases the leases up to `number`, or the current one for `None`.
    pub(crate) fn end_recall(&mut self, number: Option<u64>) {
        self.released = self.released.max(number.unwrap_or(0));
        self.held &= self.granted > self.released && number.is_some();
        self.recalling = false;
    }

    pub(crate) fn begin_change(&mut self) {
        self.changing = true;
    }

    pub(crate) fn end_change(&mut self) {
        self.changing = false;
    }

    pub(crate) fn begin_write(&mut self) {
        self.pending_writes += 1;
    }

    pub(crate) fn end_write(&mut self) {
        self.pending_writes -= 1;
    }

    pub(crate) fn has_pending_writes(&self) -> bool {
        self.pending_writes > 0
    }

    pub(crate) fn note_write(&mut self, now: Duration, bytes: usize) {
        (self.written_at, self.is_part) = (now, bytes >= PART_BYTES_MIN);
    }

    /// Whether a continuous writer has held lease `number` too briefly to justify a handover.
    pub(crate) fn defers_handover(&self, number: u64, now: Duration) -> bool {
        let held = now.saturating_sub(self.granted_at);
        let pause = now.saturating_sub(self.written_at);
        self.granted == number
            && match self.is_part {
                true => held < PART_HELD_MIN && pause < PART_PAUSE_MAX,
                false => held < HELD_MIN && pause < PAUSE_MAX,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recall_voids_its_own_grant_but_not_a_later_one() {
        let mut lease = WriteLease::default();
        lease.end_recall(Some(1));
        lease.grant(1, Duration::ZERO, true);
        assert!(!lease.is_usable());
        lease.begin_recall();
        lease.grant(3, Duration::ZERO, true);
        assert!(!lease.is_usable());
        lease.end_recall(Some(2));
        assert!(lease.is_usable());
        lease.end_recall(None);
        assert!(!lease.is_usable());
    }

    #[test]
    fn only_a_continuous_writer_defers_a_handover_and_only_briefly() {
        let mut lease = WriteLease::default();
        lease.grant(1, Duration::ZERO, true);
        assert!(!lease.defers_handover(1, PAUSE_MAX));
        lease.note_write(PAUSE_MAX, 1);
        assert!(lease.defers_handover(1, PAUSE_MAX));
        lease.note_write(HELD_MIN, 1);
        assert!(!lease.defers_handover(1, HELD_MIN));
        lease.note_write(HELD_MIN, 1 << 20);
        assert!(lease.defers_handover(1, HELD_MIN + PAUSE_MAX));
        assert!(!lease.defers_handover(1, HELD_MIN + PART_PAUSE_MAX));
        lease.note_write(PART_HELD_MIN, 1 << 20);
        assert!(!lease.defers_handover(1, PART_HELD_MIN));
    }
}
