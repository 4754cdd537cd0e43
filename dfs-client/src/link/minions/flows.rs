//! Limits the prefetched bytes in flight to the measured bandwidth.

use super::Minions;
use crate::link::flow::AT_ONCE;
use std::sync::atomic::Ordering;

/// A guard that counts bytes as in flight.
pub(super) struct Transfer<'a> {
    minions: &'a Minions,
    bytes: u32,
    arrived: bool,
}

impl Transfer<'_> {
    /// Marks the transfer as completed. A plain drop counts it as abandoned.
    pub(super) fn have_arrived(mut self) {
        self.arrived = true;
        self.minions.fetches.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let Minions { clock, inbound, .. } = self.minions;
        let now = clock.monotonic();
        inbound.lock().end(self.bytes, self.arrived, now);
    }
}

impl Minions {
    /// Registers a fetch of `bytes` without waiting.
    pub(super) fn fetching(&self, bytes: u32) -> Transfer<'_> {
        let now = self.clock.monotonic();
        self.inbound.lock().begin(bytes, now);
        Transfer {
            minions: self,
            bytes,
            arrived: false,
        }
    }

    /// A number that grows whenever data moves to or from a minion.
    pub(crate) fn traffic(&self) -> u64 {
        self.moved() + self.fetches.load(Ordering::Relaxed)
    }

    /// Whether read-ahead may start. The limit is doubled, so that prefetches are in flight when
    /// demanded data arrives.
    pub(crate) fn may_fetch_ahead(&self) -> bool {
        self.inbound.lock().has_room(AT_ONCE * 2)
    }

    /// Returns one reader's read-ahead limit, if the bandwidth is known.
    pub(crate) fn fetched_at_once(&self) -> Option<u64> {
        self.inbound.lock().within(AT_ONCE)
    }

    /// Whether replies queue on this client's own link. An extra read would only delay the others.
    pub(crate) fn is_congested(&self) -> bool {
        self.inbound.lock().is_congested()
    }
}
