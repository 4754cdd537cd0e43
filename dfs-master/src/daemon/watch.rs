//! The periodic look at the machines: reservations, mounts, events, notifications, probes and doubtful blocks.

use crate::{
    leader::Leader,
    machines::{
        absence, events, mounts,
        notify::{self, Notifier},
        reach::Prober,
        trials,
    },
    members::Member,
    repair::losses,
    service::AdminService,
};
use dfs_proto::id::BlockId;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped. Only a master that `dials` probes the minions.
pub(super) async fn watch(leader: &Arc<Leader>, dials: bool) {
    let admin = AdminService {
        leader: Arc::clone(leader),
    };
    let probing = async {
        let mut prober = Prober::default();
        loop {
            sleep(INTERVAL).await;
            if dials && let Ok(status) = admin.overview() {
                prober.step(leader, &status).await;
            }
        }
    };
    let recording = async {
        // A new leader presumes all minions alive until then.
        sleep(leader.host.settings.suspect_after).await;
        if let Err(error) = events::record_outage(leader).await {
            tracing::debug!("the last outage is not recorded: {error}");
        }
        loop {
            sleep(INTERVAL).await;
            // An event would stall a lone master whose disk hangs.
            let is_trying = leader.own_trial.lock().is_some();
            if is_trying
                || leader.standby.is_unconfirmed()
                || leader.space.reserve.lock().read_only()
            {
                continue;
            }
            let step = async {
                events::record(leader, &admin.overview()?).await?;
                absence::review(leader).await?;
                mounts::review(leader).await
            };
            if let Err(error) = step.await {
                tracing::debug!("events are not recorded: {error}");
            }
        }
    };
    let notifying = async {
        let Some(program) = &leader.host.settings.on_alarm else {
            return;
        };
        let mut notifier = Notifier::new(leader);
        loop {
            sleep(INTERVAL).await;
            if let Ok(status) = admin.overview() {
                notifier.step(leader, program, status.alarms).await;
            }
        }
    };
    let trying = async {
        if dials {
            trials::for_viewers(leader).await;
        }
    };
    let examining = async {
        let mut from = BlockId(0);
        loop {
            sleep(INTERVAL).await;
            if let Err(error) = losses::review(&leader.repair, &mut from).await {
                tracing::debug!("doubtful blocks are not reviewed: {error}");
            }
        }
    };
    tokio::join!(examining, trying, probing, recording, notifying);
}

/// Runs on every master until it is dropped.
pub(super) async fn for_leader(member: Arc<Member>) {
    if let Some(program) = &member.host.settings.on_alarm {
        notify::watch_for_leader(&member, program).await;
    }
}
