//! [`Retry`]: the one loop that repeats a call which a failover or a restart has interrupted.

use crate::{
    deadline,
    failure::{Cause, Failure},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause before the next attempt.
const PAUSE: Duration = Duration::from_millis(200);
/// Successive failovers with the same message that end a call. Another message shows a new leader.
const ALIKE_MAX: u32 = 3;

/// The failures that a caller outlasts, and for how long.
pub(crate) struct Retry {
    awaits_leader: bool,
    /// By default, the usual deadline counts from the first failure.
    until: Option<Instant>,
}

impl Retry {
    /// Outlasts changes of the leader, but fails at once if no master leads.
    pub(crate) const FAILOVERS: Retry = Retry {
        awaits_leader: false,
        until: None,
    };
    /// Also outlasts a time without a leader, such as a restart.
    pub(crate) const OUTAGE: Retry = Retry {
        awaits_leader: true,
        until: None,
    };

    /// Starts no attempt later than `time` from now.
    pub(crate) fn within(self, time: Duration) -> Retry {
        Retry {
            until: Some(Instant::now() + time),
            ..self
        }
    }

    /// Runs `attempt` until it succeeds or fails for good. Its argument is true for a repetition.
    pub(crate) async fn run<T>(
        self,
        mut attempt: impl AsyncFnMut(bool) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (mut first, mut last, mut alike) = (Instant::now(), None, 0);
        loop {
            let began = Instant::now();
            let failure = match attempt(last.is_some()).await {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };
            // The work of a long job does not count as a series of failovers.
            if last.is_none() || !self.awaits_leader && began.elapsed() > deadline::USUAL {
                first = Instant::now();
            }
            let message = Some(failure.to_string());
            (alike, last) = (if message == last { alike + 1 } else { 1 }, message);
            let may_pass = match failure.cause() {
                Some(Cause::Failover) => self.awaits_leader || alike < ALIKE_MAX,
                Some(Cause::Silence) => self.awaits_leader,
                None => false,
            };
            if !may_pass || Instant::now() >= self.until.unwrap_or(first + deadline::USUAL) {
                return Err(failure);
            }
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_cause_decides_how_often_a_call_is_made() {
        let attempts = async |retry: Retry, cause: Option<Cause>| {
            let mut made = 0;
            let attempt = async |is_repeat| {
                assert_eq!(is_repeat, made > 0);
                made += 1;
                let (why, outage) = (String::new(), crate::failure::Outage::Leaderless);
                match cause {
                    _ if made == 5 => Ok(()),
                    Some(cause) => Err(Failure::Unreachable { why, outage, cause }),
                    None => Err(Failure::NeedsAttention),
                }
            };
            let is_ok = retry.run(attempt).await.is_ok();
            (made, is_ok)
        };
        assert_eq!(
            attempts(Retry::FAILOVERS, Some(Cause::Failover)).await,
            (3, false)
        );
        assert_eq!(
            attempts(Retry::FAILOVERS, Some(Cause::Silence)).await,
            (1, false)
        );
        assert_eq!(
            attempts(Retry::OUTAGE, Some(Cause::Silence)).await,
            (5, true)
        );
        assert_eq!(attempts(Retry::OUTAGE, None).await, (1, false));
        assert_eq!(
            attempts(Retry::OUTAGE.within(Duration::ZERO), Some(Cause::Failover)).await,
            (1, false)
        );
    }
}
