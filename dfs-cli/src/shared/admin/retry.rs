//! Repeats a call that a failover or a restart has interrupted, and awaits a long one while its master
//! answers others.

use crate::shared::{
    deadline,
    failure::{Cause, Failure, NO_REPLY},
};
use dfs_proto::{
    service::{AdminClient, Wanted},
    wire::within,
};
use std::time::Duration;
use tarpc::client::RpcError;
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

/// The longest master outage that `drain --wait` tolerates: the start timeout of dfs-master.service.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// Retries `poll` while the master is unavailable, for at most `timeout`.
pub(crate) async fn through_outage<T>(
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let attempt = async |is_repeat: bool| {
        let outcome = poll().await;
        if !is_repeat
            && outcome
                .as_ref()
                .is_err_and(|failure| failure.cause().is_some())
        {
            eprintln!(
                "dfs: the master is unavailable; retrying for up to {} s",
                timeout.as_secs()
            );
        }
        outcome
    };
    Retry::OUTAGE.within(timeout).run(attempt).await
}

/// The interval between the other calls.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Like `ask!`, but the timeout limits only the master's silence. The call gets the longest deadline of the protocol.
macro_rules! ask_patiently {
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*)) => {
        ask_patiently!($admin, $what, $call($($argument),*), $crate::shared::admin::PAGE_TIMEOUT)
    };
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*), $timeout:expr) => {{
        let context = dfs_proto::wire::within($crate::shared::admin::SCAN_TIMEOUT);
        let call = $admin.client.$call(context, $($argument),*);
        let call = $crate::shared::admin::retry::while_alive(&$admin.client, $timeout, call);
        futures::TryFutureExt::map_err($admin.call($what, call), $crate::shared::admin::retry::as_failover)
    }};
}
pub(crate) use ask_patiently;

/// Marks a leader's silence as a failover, because another master may lead by now.
pub(crate) fn as_failover(mut failure: Failure) -> Failure {
    if let Failure::Unreachable {
        why,
        cause: cause @ Cause::Silence,
        ..
    } = &mut failure
    {
        *why += NO_REPLY;
        *cause = Cause::Failover;
    }
    failure
}

/// Awaits `call`, unless the master leaves a small question unanswered for `timeout`.
pub(crate) async fn while_alive<T>(
    client: &AdminClient,
    timeout: Duration,
    call: impl Future<Output = Result<T, RpcError>>,
) -> Result<T, RpcError> {
    let silence = async {
        loop {
            sleep(PROBE_INTERVAL).await;
            if let Err(error) = client.facts(within(timeout), Wanted::default()).await {
                return error;
            }
        }
    };
    tokio::select! {
        biased;
        answer = call => answer,
        error = silence => Err(error),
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
                let (why, outage) = (String::new(), crate::shared::failure::Outage::Leaderless);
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
