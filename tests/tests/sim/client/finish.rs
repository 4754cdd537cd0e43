//! Runs one operation of a client, and judges its duration and its error.

use crate::world::{Place, World};
use dfs_client::Error;
use dfs_proto::error::FsError;
use std::time::Duration;

/// The limit for any operation under any fault: about twice the client's operation timeout.
pub(super) fn patience(world: &World) -> Duration {
    Duration::from_secs(if world.is_slow { 150 } else { 45 })
}

/// Runs an operation and records its result. A hang is a violation, as is an error from a slow link.
pub(crate) async fn finish<T>(
    world: &World,
    number: usize,
    what: &str,
    operation: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let ended = tokio::time::timeout(patience(world), operation).await;
    let call = format!("{} {what}", Place::Client(number).name());
    let result = ended.unwrap_or_else(|_| {
        world.book().violated(format!("{call} hangs"));
        Err(Error::ShutDown)
    });
    if let Err(error) = &result {
        tracing::debug!(target: "sim", %error, call);
        // The clients race for some names.
        let is_answer = matches!(error, Error::Refused(FsError::NotFound | FsError::Exists));
        if world.is_slow && !is_answer {
            world
                .book()
                .violated(format!("{call} fails on a link that is only slow: {error}"));
        }
    }
    world.book().note(&call, result.is_ok());
    result
}
