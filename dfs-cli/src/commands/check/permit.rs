//! The capability with which `dfs check` inspects one minion of a secured file system.
//!
//! It is fetched when the minion demands it, because a check may outlast many capabilities.

use super::asker::Asker;
use crate::{
    args,
    shared::admin::{Admin, ask},
};
use dfs_proto::{block::Capability, error::BlockError, id::MinionId};
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::{sync::Mutex, time::sleep};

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
