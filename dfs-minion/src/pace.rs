//! Leaves programs their share of the network, and applies the optional `background-rate`.
//!
//! While programs use this minion or one of its sources, background transfers take half of the link. The
//! fastest recent transfer gives its speed. `store/load.rs` shares the disks.

use dfs_proto::{
    block::Capability,
    error::BlockError,
    id::BlockId,
    service::{BlockBytes, MinionClient},
    wire::within,
};
use parking_lot::Mutex;
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// How long the minion counts as busy after a request.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// A smaller transfer measures the latency instead of the speed.
const SAMPLE_BYTES_MIN: usize = 256 << 10;
/// Slower transfers halve the estimate of the link's speed once in this time.
const ESTIMATE_TERM: Duration = Duration::from_secs(5);

/// The longest rest. One stalled step must not stop the work for minutes.
pub(crate) const REST_MAX: Duration = Duration::from_secs(5);

/// The transfers in flight take about this long, so that none times out on a slow link.
const FLIGHT_SECONDS: u64 = 4;
const FLIGHT_BYTES_MIN: u64 = 2 << 20;

/// The earliest start of the next piece of work. Callers are served in arrival order.
#[derive(Default)]
struct Schedule(tokio::sync::Mutex<Option<Instant>>);

impl Schedule {
    async fn wait(&self, bytes: usize, rate: u64) {
        let mut next = self.0.lock().await;
        if let Some(next) = next.filter(|next| *next > Instant::now()) {
            sleep_until(next).await;
        }
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / rate.max(1);
        *next = Some(Instant::now() + Duration::from_nanos(nanos));
    }
}

/// The limits that all background work of a minion shares.
#[derive(Default)]
pub(crate) struct Pace {
    /// The administrator's limit, in bytes per second.
    rate: Option<u64>,
    capped: Schedule,
    /// The time of the last request of a program.
    request: Mutex<Option<Instant>>,
    /// The time of the last reply of a source that programs use.
    busy_source: Mutex<Option<Instant>>,
    /// The link's bytes per second, and the time of that estimate.
    link: Mutex<Option<(u64, Instant)>>,
    shared: Schedule,
    /// The bytes that copies are fetching. A copy holds `admitting` while it waits for room.
    flying: watch::Sender<u64>,
    admitting: tokio::sync::Mutex<()>,
}

/// A transfer in flight.
pub(crate) struct Flight<'a>(&'a Pace, u64);

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        self.0.flying.send_modify(|bytes| *bytes -= self.1);
    }
}

fn is_recent(time: &Mutex<Option<Instant>>) -> bool {
    time.lock().is_some_and(|at| at.elapsed() < BUSY_FOR)
}

impl Pace {
    pub(crate) fn new(rate: Option<u64>) -> Pace {
        Pace {
            rate,
            ..Pace::default()
        }
    }

    /// Records a program's request.
    pub(crate) fn request(&self) {
        *self.request.lock() = Some(Instant::now());
    }

    /// Records that programs use a source.
    fn note_busy_source(&self) {
        *self.busy_source.lock() = Some(Instant::now());
    }

    /// Whether programs use this minion.
    pub(crate) fn is_busy(&self) -> bool {
        is_recent(&self.request)
    }

    /// Whether programs use this minion or one of its sources.
    pub(crate) fn is_shared(&self) -> bool {
        self.is_busy() || is_recent(&self.busy_source)
    }

    /// Leaves programs three quarters of the time, after a step on disks whose lanes are out of reach.
    pub(crate) async fn rest(&self, took: Duration) {
        if self.is_shared() {
            sleep_until(Instant::now() + REST_MAX.min(took * 3)).await;
        }
    }

    /// Waits until `bytes` of work fit the administrator's limit.
    pub(crate) async fn turn(&self, bytes: usize) {
        if let Some(rate) = self.rate {
            self.capped.wait(bytes, rate).await;
        }
    }

    /// Waits until a transfer of `bytes` fits the share of the link.
    pub(crate) async fn share_link(&self, bytes: usize) {
        let link = *self.link.lock();
        if let Some((rate, _)) = link.filter(|_| self.is_shared()) {
            self.shared.wait(bytes, rate / 2).await;
        }
    }

    /// Waits until the link has room for another transfer of a copy.
    pub(crate) async fn admit(&self, bytes: u32) -> Flight<'_> {
        let (_turn, bytes) = (self.admitting.lock().await, u64::from(bytes));
        let fits = |flying: &u64| {
            let rate = self.link.lock().map_or(0, |(rate, _)| rate);
            *flying < FLIGHT_BYTES_MIN.max(rate.saturating_mul(FLIGHT_SECONDS))
        };
        // The sender outlives this call.
        let _ = self.flying.subscribe().wait_for(fits).await;
        self.flying.send_modify(|flying| *flying += bytes);
        Flight(self, bytes)
    }

    /// Records the time that a transfer has spent on the network.
    fn note_transfer(&self, bytes: usize, took: Duration) {
        if bytes < SAMPLE_BYTES_MIN {
            return;
        }
        let rate = bytes as u128 * 1_000_000 / took.as_micros().max(1);
        let (rate, now) = (u64::try_from(rate).unwrap_or(u64::MAX), Instant::now());
        let mut link = self.link.lock();
        *link = Some(match *link {
            Some((best, at)) if rate < best && now < at + ESTIMATE_TERM => (best, at),
            Some((best, _)) => (rate.max(best / 2), now),
            None => (rate, now),
        });
    }
}

/// Reads the whole pieces that cover a range.
pub(crate) async fn fetch(
    pace: &Pace,
    client: MinionClient,
    limit: Duration,
    capability: Capability,
    block: BlockId,
    (start, end): (u32, u32),
) -> Result<Result<BlockBytes, BlockError>, RpcError> {
    let (began, context) = (Instant::now(), within(limit));
    let reply = client.read_in_background(context, capability, block, start, end);
    Ok(reply.await?.map(|reply| {
        if reply.is_busy {
            pace.note_busy_source();
        }
        let took = began.elapsed().saturating_sub(reply.took);
        pace.note_transfer(reply.read.bytes.len(), took);
        reply.read
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// The MiB that cross a link of 100 MiB/s in ten seconds.
    async fn moved(pace: &Pace, has_programs: bool) -> u32 {
        let (until, mut steps) = (Instant::now() + Duration::from_secs(10), 0);
        while Instant::now() < until {
            if has_programs {
                pace.request();
            }
            pace.turn(MIB).await;
            pace.share_link(MIB).await;
            let took = Duration::from_millis(10);
            sleep_until(Instant::now() + took).await;
            pace.note_transfer(MIB, took);
            steps += 1;
        }
        steps
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_fill_an_idle_link_and_leave_half_to_programs() {
        assert_eq!(moved(&Pace::default(), false).await, 1000);
        assert!((490..=510).contains(&moved(&Pace::default(), true).await));
        assert!((79..=82).contains(&moved(&Pace::new(Some(8 << 20)), false).await));
    }

    #[test]
    fn a_slow_link_carries_few_transfers_at_once() {
        for (millis, expected) in [(5000, 2), (1000, 4), (1, 48)] {
            let pace = Pace::default();
            pace.note_transfer(MIB, Duration::from_millis(millis));
            let admit = |_| futures::FutureExt::now_or_never(pace.admit(1 << 20));
            assert_eq!(Vec::from_iter((0..48).filter_map(admit)).len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_stalled_transfer_does_not_lower_the_share() {
        let pace = Pace::default();
        pace.note_transfer(MIB, Duration::from_millis(10));
        pace.note_transfer(MIB, Duration::from_secs(9));
        assert!((490..=510).contains(&moved(&pace, true).await));
    }
}
