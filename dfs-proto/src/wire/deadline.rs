//! The two ends of a call: the deadline in its tarpc context, and silence.

#![expect(
    clippy::disallowed_methods,
    reason = "tarpc compares deadlines with this clock, also when the runtime's time is simulated"
)]

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};
use tarpc::context::Context;

/// The checks for progress within one limit of silence.
const CHECKS: u32 = 8;

/// Awaits `work`, unless `progress` stays the same for `limit`. This counts checks instead of time, so
/// that a pause of the caller's own process is no silence.
pub async fn unless_silent<T>(
    limit: Duration,
    mut progress: impl FnMut() -> u64,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    let (mut seen, mut silent) = (progress(), 0);
    while silent < CHECKS {
        if let Ok(done) = tokio::time::timeout(limit / CHECKS, &mut work).await {
            return Some(done);
        }
        let before = std::mem::replace(&mut seen, progress());
        silent = if seen == before { silent + 1 } else { 0 };
    }
    None
}

/// The context of a call that must be answered within `timeout`.
pub fn within(timeout: Duration) -> Context {
    /// Cached, because looking up the current span is too costly for a small call. Traces are not
    /// sent over the wire.
    static BASE: LazyLock<Context> = LazyLock::new(Context::current);
    let mut context = *BASE;
    context.deadline = Instant::now() + timeout;
    context
}

/// The time until a call's deadline.
pub fn time_left(context: &Context) -> Duration {
    context.deadline.saturating_duration_since(Instant::now())
}
