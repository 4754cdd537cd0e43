//! Sends the block report, with heartbeats while the master compares it with its tables.

use super::{Chosen, Ended, HeartbeatLoop, TIMEOUT};
use dfs_proto::{
    minion::{REPORT_PAGE_MAX, Registered, Report},
    service::ControlClient,
    wire::within,
};
use std::{convert::Infallible, time::Duration};
use tokio::time::sleep;

/// The deadline of a page, for which the master may scan all blocks. The heartbeats notice a silent master.
const PAGE_DEADLINE: Duration = Duration::from_secs(600);

impl HeartbeatLoop {
    pub(super) async fn report(
        &self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
    ) -> Result<(), Ended> {
        let replicas = self.store.replicas();
        let mut pages: Vec<_> = replicas.chunks(REPORT_PAGE_MAX).collect();
        if pages.is_empty() {
            pages.push(&[]);
        }
        let last = pages.len() - 1;
        let sending = async {
            for (page, replicas) in pages.into_iter().enumerate() {
                let report = Report {
                    minion: registered.minion,
                    incarnation: registered.incarnation,
                    page: u32::try_from(page).unwrap_or(u32::MAX),
                    last: page == last,
                    replicas: replicas.to_vec(),
                };
                let answer = client.report(within(PAGE_DEADLINE), report);
                self.answered(master, master.target.call(answer).await)?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            sent = sending => sent,
            Err(ended) = self.stay_alive(master, client, registered) => Err(ended),
        }
    }

    /// Revocations must arrive during a long report (T6). Results and orders wait, because the remaining
    /// pages predate them.
    async fn stay_alive(
        &self,
        master: &Chosen,
        client: &ControlClient,
        registered: &Registered,
    ) -> Result<Infallible, Ended> {
        loop {
            sleep(Duration::from_millis(
                registered.heartbeat_interval_ms.max(10).into(),
            ))
            .await;
            let sent = self.gate.now();
            let answer = client.heartbeat(within(TIMEOUT), self.bare_heartbeat(registered));
            let answer = self.answered(master, master.target.call(answer).await)?;
            if let Some(access) = answer.access {
                self.gate.update(registered.filesystem, access, sent);
            }
        }
    }
}
