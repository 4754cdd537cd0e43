//! Awaits a call whose duration grows with the tables, for as long as its master answers other calls.

use crate::failure::{Cause, Failure, NO_REPLY};
use dfs_proto::{
    service::{AdminClient, Wanted},
    wire::within,
};
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::time::sleep;

/// The interval between the other calls.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Like `ask!`, but the timeout limits only the master's silence. The call gets the longest deadline of the protocol.
macro_rules! ask_patiently {
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*)) => {
        ask_patiently!($admin, $what, $call($($argument),*), $crate::admin::PAGE_TIMEOUT)
    };
    ($admin:expr, $what:expr, $call:ident($($argument:expr),*), $timeout:expr) => {{
        let context = dfs_proto::wire::within($crate::admin::SCAN_TIMEOUT);
        let call = $admin.client.$call(context, $($argument),*);
        let call = $crate::admin::patience::while_alive(&$admin.client, $timeout, call);
        futures::TryFutureExt::map_err($admin.call($what, call), $crate::admin::patience::as_failover)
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
