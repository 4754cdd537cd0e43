//! Detects a link on which a pending read or write makes no progress.

use futures::ready;
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep};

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
