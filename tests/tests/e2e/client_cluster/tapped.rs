//! A cluster whose clients reach every daemon through a [`Tap`].

use super::{Cluster, tap::Tap};
use dfs_client::{Dfs, Settings};
use dfs_proto::{
    id::{BlockId, InodeId},
    minion::MinionEntry,
    service::{MasterClient, MasterRequest, MasterResponse, MinionRequest, MinionResponse},
    session::Event,
    wire::ServiceKind,
};
use dfs_tests::wait::soon;
use std::collections::HashMap;

pub(super) struct Tapped {
    pub(super) master: Tap<MasterRequest, MasterResponse>,
    pub(super) minions: Vec<Tap<MinionRequest, MinionResponse>>,
    pub(super) cluster: Cluster,
}

impl Tapped {
    pub(super) async fn start() -> Tapped {
        Tapped::around(Cluster::start().await).await
    }

    pub(super) async fn simulated() -> Tapped {
        Tapped::around(Cluster::simulated().await).await
    }

    pub(super) async fn around(cluster: Cluster) -> Tapped {
        let (mut minions, mut addresses) = (Vec::new(), HashMap::new());
        for status in cluster.status().await.minions {
            let is_tcp = |address: &&String| !address.starts_with("unix:");
            let address = status.addresses.iter().find(is_tcp).unwrap();
            let tap = Tap::start(address, ServiceKind::Minion).await;
            addresses.insert(status.minion, tap.address.clone());
            minions.push(tap);
        }
        let redirect = move |roster: &mut Vec<MinionEntry>| {
            for entry in roster {
                entry.addresses = vec![addresses[&entry.minion].clone()];
            }
        };
        let master = Tap::start(&cluster.address, ServiceKind::Master).await;
        master.on_reply(move |reply| {
            match reply {
                MasterResponse::OpenSession(Ok(grant)) => redirect(&mut grant.roster),
                MasterResponse::Events(Ok(events)) => {
                    // Only a client's own syncs confirm its changes, however slowly a test runs.
                    events.synced_index = 0;
                    for event in &mut events.events {
                        if let Event::Roster(roster) = event {
                            redirect(roster);
                        }
                    }
                }
                _ => {}
            }
            true
        });
        Tapped {
            master,
            minions,
            cluster,
        }
    }

    pub(super) fn settings(&self) -> Settings {
        Settings {
            master: vec![self.master.address.clone()],
            ..Settings::default()
        }
    }

    pub(super) async fn client(&self) -> Dfs {
        Dfs::connect(self.settings(), self.cluster.clock.clone())
            .await
            .unwrap()
    }

    /// Connects a client with write-behind.
    pub(super) async fn writer(&self) -> Dfs {
        let dfs = self.client().await;
        dfs.enable_write_behind();
        dfs
    }

    /// Ends all sessions in a new epoch, like a master after a power loss.
    pub(super) async fn lose_sessions(&mut self) {
        let _closed = self.master.gate.write().await;
        let sessions = self.cluster.sessions().await;
        // The client learns of the end by its next call, not by a renewal.
        let ended = sessions.clone();
        self.master.on_request(move |request| {
            !matches!(request, MasterRequest::Events { session, .. } if ended.contains(session))
        });
        self.cluster.stop_master().await;
        self.cluster.start_master().await;
        self.cluster.end_sessions(&sessions).await;
    }

    /// Returns the block ends of a file that no client has reported as synced.
    pub(super) async fn unsynced(&self, inode: InodeId) -> Vec<(BlockId, u32)> {
        let session = self.cluster.sessions().await[0];
        let master: MasterClient = self.cluster.local().await;
        let unsynced = master.unsynced(soon(), session, inode, Vec::new()).await;
        unsynced.unwrap().unwrap().answer
    }
}
