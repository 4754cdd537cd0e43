//! The background tasks that probe the minions.

use super::VISIT_INTERVAL;
use crate::{file::core::Core, link::Tally};
use std::{sync::Arc, time::Duration};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// Learns from the minions that a lone master was recovered elsewhere, or has a new address.
pub(super) async fn seek_master(core: Arc<Core>) {
    for turn in (0..=u16::MAX).cycle() {
        sleep(VISIT_INTERVAL).await;
        if core.master.may_have_moved()
            && let Some(address) = core
                .minions
                .ask_for_master(turn.into(), VISIT_INTERVAL)
                .await
        {
            core.master.masters().hint(&address);
        }
    }
}

/// Pings ejected minions and logs the hedged-read counters.
pub(super) async fn visit(core: Arc<Core>) {
    let mut tick = interval(VISIT_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        core.minions.visit().await;
        if let Some(tally) = core.minions.news() {
            let Tally {
                reads,
                hedged,
                won,
                passed,
                trials,
            } = tally;
            tracing::debug!(
                reads,
                hedged,
                won,
                passed,
                trials,
                "reads of minions so far"
            );
        }
    }
}

/// Measures the distances, and reports their changes.
pub(super) async fn measure(core: Arc<Core>) {
    loop {
        core.master.learn_epoch().await;
        core.minions.measure(Duration::MAX).await;
        core.master.report_distances(core.minions.far()).await;
        sleep(VISIT_INTERVAL).await;
    }
}
