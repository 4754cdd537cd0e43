//! Builds the tarpc context that gives each call its deadline.

use std::{sync::LazyLock, time::Duration};
use tarpc::context::Context;
use tokio::time::Instant;

/// The context of a call that must be answered within `timeout`.
pub fn within(timeout: Duration) -> Context {
    /// Cached, because looking up the current span is too costly for a small call. Traces are not
    /// sent over the wire.
    static BASE: LazyLock<Context> = LazyLock::new(Context::current);
    let mut context = *BASE;
    context.deadline = (Instant::now() + timeout).into_std();
    context
}
