//! Master connection for `dfs check` that reconnects and retries across a master restart.

use crate::{
    args,
    shared::{
        admin::{Admin, ask_patiently, retry::Retry},
        failure::Failure,
        place,
    },
};
use dfs_proto::{id::BlockId, service::BlockRecord};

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
