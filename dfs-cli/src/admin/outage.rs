//! Decides whether a command repeats a failed call, because a failover or a restart can explain the failure.

use crate::{deadline, failure::Failure};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause before the next attempt.
const PAUSE: Duration = Duration::from_millis(250);

/// The successive failures of one call.
#[derive(Default)]
pub(crate) struct Outage {
    began: Option<Instant>,
}

impl Outage {
    /// Pauses before another attempt, or returns `failure` if it is final or the outage has lasted too long.
    pub(crate) async fn pause(&mut self, failure: Failure) -> Result<(), Failure> {
        let may_pass = failure.is_failover() || matches!(failure, Failure::Unreachable { .. });
        if !may_pass || self.began.get_or_insert_with(Instant::now).elapsed() > deadline::USUAL {
            return Err(failure);
        }
        sleep(PAUSE).await;
        Ok(())
    }
}
