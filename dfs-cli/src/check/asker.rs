//! Master connection for `dfs check` that reconnects and retries across a master restart.

use crate::{
    admin::{Admin, ask_patiently},
    args,
    failure::Failure,
    place,
};
use dfs_proto::{id::BlockId, service::BlockRecord};
use std::time::Duration;
use tokio::time::sleep;

/// Maximum attempts to reconnect to the master.
const ATTEMPTS: usize = 40;
const RETRY_DELAY: Duration = Duration::from_millis(500);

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

    /// Runs `call`, reconnecting and retrying while the master is unreachable.
    pub(super) async fn ask<T>(
        &mut self,
        mut call: impl AsyncFnMut(&Admin) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        for _ in 0..ATTEMPTS {
            match call(&self.admin).await {
                Err(Failure::Unreachable { .. }) => {}
                answer => return answer,
            }
            sleep(RETRY_DELAY).await;
            let masters = place::masters(self.master)?;
            if let Ok(admin) = Admin::reach(masters, self.master.timeout).await {
                self.admin = admin;
            }
        }
        call(&self.admin).await
    }

    /// Returns the records of the given blocks, omitting unknown blocks.
    pub(super) async fn records(&mut self, ids: &[BlockId]) -> Result<Vec<BlockRecord>, Failure> {
        let call =
            async |admin: &Admin| ask_patiently!(admin, "blocks", blocks_of(ids.to_vec())).await;
        self.ask(call).await
    }
}
