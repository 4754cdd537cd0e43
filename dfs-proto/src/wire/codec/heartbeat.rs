//! Detects a dead link: the listener sends empty frames, and a pending read or write must make progress.
//!
//! TCP keepalive tests only the path to the nearest relay (`ssh -L`, a load balancer). A relay that
//! has lost its far side still acknowledges bytes, so only an end-to-end signal detects the loss.
//!
//! A dialer cannot tell a slow upload from a lost one either. While a request arrives, the listener
//! therefore sends *receipts*: two heartbeats at once, which every release accepts.

use futures::ready;
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep};

/// Interval of the listener's heartbeats.
const SEND_EVERY: Duration = Duration::from_secs(2);
/// The shortest interval between the listener's receipts.
const RECEIPT_EVERY: Duration = Duration::from_millis(250);
/// Interval of the dialer's checks.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Consecutive checks without a received byte that end a link. The dialer counts checks instead of
/// time, so that a pause of its own process does not end its links.
const SILENT_CHECKS_MAX: u32 = 6;

/// The heartbeat timer of one end of a link.
pub(super) struct Heartbeat {
    period: Duration,
    timer: Option<Pin<Box<Sleep>>>,
    /// Total bytes received at the last check or receipt.
    received: u64,
    receipt_at: Option<Instant>,
    silent_checks: u32,
}

impl Heartbeat {
    /// The timer of a listener or of a dialer.
    pub(super) fn new(listens: bool) -> Heartbeat {
        Heartbeat::every(if listens { SEND_EVERY } else { CHECK_EVERY })
    }

    /// A timer with the given period.
    pub(super) fn every(period: Duration) -> Heartbeat {
        Heartbeat {
            period,
            timer: None,
            received: 0,
            receipt_at: None,
            silent_checks: 0,
        }
    }

    /// Ready once per period.
    pub(super) fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(sleep(self.period)));
        ready!(timer.as_mut().poll(cx));
        timer.as_mut().reset(Instant::now() + self.period);
        Poll::Ready(())
    }

    /// Whether a receipt is due for a link that has `received` so many bytes. If so, schedules the next.
    pub(super) fn take_receipt(&mut self, received: u64) -> bool {
        let now = Instant::now();
        let is_due = received != self.received && self.receipt_at <= Some(now);
        if is_due {
            (self.received, self.receipt_at) = (received, Some(now + RECEIPT_EVERY));
        }
        is_due
    }

    /// Ready when the peer has been silent for too long. `received` is the link's total in bytes.
    pub(super) fn poll_missing(&mut self, received: u64, cx: &mut Context<'_>) -> Poll<()> {
        while self.silent_checks < SILENT_CHECKS_MAX {
            ready!(self.poll_due(cx));
            let silent = std::mem::replace(&mut self.received, received) == received;
            self.silent_checks = if silent { self.silent_checks + 1 } else { 0 };
        }
        Poll::Ready(())
    }
}

/// The check period. A stall is detected after one to two periods without progress.
const STALL: Duration = Duration::from_secs(30);

/// The stall timer for one direction of a link. Poll it only while I/O is pending. It rearms at
/// most once per period, regardless of traffic.
pub(super) struct Stall {
    period: Duration,
    alarm: Option<Pin<Box<Sleep>>>,
    /// The byte count when the timer was armed.
    moved: u64,
}

impl Default for Stall {
    fn default() -> Stall {
        Stall::after(STALL)
    }
}

impl Stall {
    /// Creates a timer with a custom period.
    pub(super) fn after(period: Duration) -> Stall {
        let (alarm, moved) = (None, 0);
        Stall {
            period,
            alarm,
            moved,
        }
    }

    /// Ready after a whole period without progress. `moved` is the total number of bytes
    /// transferred.
    pub(super) fn poll(&mut self, moved: u64, cx: &mut Context<'_>) -> Poll<()> {
        let alarm = self.alarm.get_or_insert_with(|| {
            self.moved = moved;
            Box::pin(sleep(self.period))
        });
        loop {
            ready!(alarm.as_mut().poll(cx));
            if self.moved == moved {
                return Poll::Ready(());
            }
            self.moved = moved;
            alarm.as_mut().reset(Instant::now() + self.period);
        }
    }
}
