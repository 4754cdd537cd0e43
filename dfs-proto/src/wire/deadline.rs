//! Converts between a call's timeout and the deadline in its tarpc context.

#![expect(
    clippy::disallowed_methods,
    reason = "tarpc compares deadlines with this clock, also when the runtime's time is simulated"
)]

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};
use tarpc::context::Context;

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
