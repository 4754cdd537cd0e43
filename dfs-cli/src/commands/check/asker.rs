//! The link of `dfs check` to the master, which outlasts a restart, and the capabilities with which it
//! inspects minions.
//!
//! It is fetched when the minion demands it, because a check may outlast many capabilities.

use crate::{
    args,
    shared::{
        admin::{Admin, ask, ask_patiently, retry::Retry},
        failure::Failure,
        place,
    },
};
use dfs_proto::{
    block::Capability,
    error::BlockError,
    id::{BlockId, MinionId},
    service::BlockRecord,
};
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::{sync::Mutex, time::sleep};

/// A master connection that reconnects.
pub(super) struct Asker<'a> {
    master: &'a args::Master,
    /// The current link, for a call without retries.
    pub(super) admin: Admin,
}

impl Asker<'_> {
    /// Connects to a master.
    pub(super) async fn reach(master: &args::Master) -> Result<Asker<'_>, Failure> {
        let admin = Admin::reach(place::masters(master)?, master.timeout).await?;
        Ok(Asker { master, admin })
    }

    /// Runs `call`, reconnecting and retrying during a failover or a restart.
    pub(super) async fn ask<T>(
        &mut self,
        mut call: impl AsyncFnMut(&Admin) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let attempt = async |is_repeat| {
            if is_repeat && let Ok(admin) = Admin::of(self.master).await {
                self.admin = admin;
            }
            call(&self.admin).await
        };
        Retry::OUTAGE.run(attempt).await
    }

    /// Returns the records of the given blocks, omitting unknown blocks.
    pub(super) async fn records(&mut self, ids: &[BlockId]) -> Result<Vec<BlockRecord>, Failure> {
        let call =
            async |admin: &Admin| ask_patiently!(admin, "blocks", blocks_of(ids.to_vec())).await;
        self.ask(call).await
    }
}

/// Maximum renewals for one call. Their pauses outlast the heartbeat that delivers a new key.
const RENEWALS_MAX: u32 = 6;
/// The pause before a renewal grows by this much each time.
const PAUSE: Duration = Duration::from_millis(500);

/// One minion's current capability.
pub(super) struct Permit<'a> {
    master: &'a args::Master,
    minion: MinionId,
    capability: Mutex<Capability>,
}

impl Permit<'_> {
    /// Starts without a capability, which suffices on an open file system.
    pub(super) fn new(master: &args::Master, minion: MinionId) -> Permit<'_> {
        Permit {
            master,
            minion,
            capability: Mutex::default(),
        }
    }

    /// Makes a call, and repeats it with a new capability if the minion rejects the current one.
    pub(super) async fn present<T, Answer>(
        &self,
        call: impl Fn(Capability) -> Answer,
    ) -> Result<Result<T, BlockError>, String>
    where
        Answer: Future<Output = Result<Result<T, BlockError>, RpcError>>,
    {
        let mut renewals = 0;
        loop {
            let presented = self.capability.lock().await.clone();
            let answer = call(presented.clone()).await;
            if renewals == RENEWALS_MAX || !matches!(answer, Ok(Err(BlockError::Unauthorized(_)))) {
                return answer.map_err(|error| error.to_string());
            }
            sleep(PAUSE * renewals).await;
            renewals += 1;
            let mut current = self.capability.lock().await;
            if *current == presented {
                let renewed = async {
                    let mut asker = Asker::reach(self.master).await?;
                    let minion = self.minion;
                    let call =
                        async |admin: &Admin| ask!(admin, "the inspection", inspect(minion)).await;
                    asker.ask(call).await
                };
                *current = renewed.await.map_err(|failure| failure.to_string())?;
            }
        }
    }
}
