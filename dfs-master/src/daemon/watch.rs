//! The leader's periodic look at the machines: maintenance times, events and probes.

use crate::{
    leader::Leader,
    machines::{absence, events, reach::Prober},
    service::AdminService,
};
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
        loop {
            sleep(INTERVAL).await;
            if leader.standby.is_unconfirmed() || leader.space.reserve.lock().read_only() {
                continue;
            }
            let step = async {
                events::record(leader, &admin.overview()?).await?;
                absence::review(leader).await
            };
            if let Err(error) = step.await {
                tracing::debug!("events are not recorded: {error}");
            }
        }
    };
    tokio::join!(probing, recording);
}
