//! Starts tasks through a boxed future, to save compile time.
//!
//! tokio compiles its task machinery four times for each type of future. Boxed futures share one copy
//! for each type of output, at the cost of one allocation per task.

use futures::FutureExt;
use tokio::{runtime::Handle, task::JoinHandle};

/// Runs `work` on the current runtime, as [`tokio::spawn`] does.
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work.boxed())
}

/// Runs `work` on `runtime`, as [`Handle::spawn`] does.
pub fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn(work.boxed())
}
