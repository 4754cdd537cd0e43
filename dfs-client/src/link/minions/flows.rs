//! Limits the bytes in flight to and from minions to the measured bandwidth.

use super::Minions;
use crate::link::flow::{AT_ONCE, Flow};
use dfs_host::clock::Clock;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

/// Both directions.
#[derive(Debug, Default)]
pub(super) struct Flows {
    outbound: Mutex<Flow>,
    inbound: Mutex<Flow>,
    /// Signals that a transfer ended.
    eased: Notify,
}

/// A guard that counts bytes as in flight.
pub(crate) struct Transfer<'a> {
    flow: &'a Mutex<Flow>,
    eased: &'a Notify,
    clock: &'a dyn Clock,
    bytes: u32,
    arrived: bool,
}

impl Transfer<'_> {
    /// Marks the transfer as completed. A plain drop counts it as abandoned.
    pub(crate) fn have_arrived(mut self) {
        self.arrived = true;
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let now = self.clock.monotonic();
        self.flow.lock().end(self.bytes, self.arrived, now);
        self.eased.notify_waiters();
    }
}

impl Minions {
    /// Waits until flow control allows sending `bytes`.
    pub(crate) async fn send_soon(&self, bytes: u32) -> Transfer<'_> {
        loop {
            let eased = self.flows.eased.notified();
            tokio::pin!(eased);
            eased.as_mut().enable();
            let now = self.clock.monotonic();
            if self.flows.outbound.lock().try_begin(bytes, now) {
                return self.under_way(&self.flows.outbound, bytes);
            }
            eased.await;
        }
    }

    /// Registers a fetch of `bytes` without waiting.
    pub(super) fn fetching(&self, bytes: u32) -> Transfer<'_> {
        let now = self.clock.monotonic();
        self.flows.inbound.lock().begin(bytes, now);
        self.under_way(&self.flows.inbound, bytes)
    }

    fn under_way<'a>(&'a self, flow: &'a Mutex<Flow>, bytes: u32) -> Transfer<'a> {
        Transfer {
            flow,
            eased: &self.flows.eased,
            clock: &*self.clock,
            bytes,
            arrived: false,
        }
    }

    /// Whether read-ahead may start. The limit is doubled, so that prefetches are in flight when
    /// demanded data arrives.
    pub(crate) fn may_fetch_ahead(&self) -> bool {
        self.flows.inbound.lock().has_room(AT_ONCE * 2)
    }

    /// Returns one reader's read-ahead limit, if the bandwidth is known.
    pub(crate) fn fetched_at_once(&self) -> Option<u64> {
        self.flows.inbound.lock().within(AT_ONCE)
    }

    /// Returns the timeout extension for queueing in both directions.
    pub(crate) fn behind(&self) -> Duration {
        self.flows.outbound.lock().behind() + self.flows.inbound.lock().behind()
    }

    /// Whether replies queue on this client's own link. An extra read would only delay the others.
    pub(super) fn is_congested(&self) -> bool {
        !self.flows.inbound.lock().behind().is_zero()
    }

    /// Bytes that can be sent within `time`, if that is known.
    pub(crate) fn sent_within(&self, time: Duration) -> Option<u64> {
        self.flows.outbound.lock().within(time)
    }
}
