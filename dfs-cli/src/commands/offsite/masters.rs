//! The calls about off-site backups that reach the masters, also across a failover.

use crate::{
    args,
    shared::{
        admin::{
            Admin, PAGE_TIMEOUT, ask,
            retry::{OUTAGE_MAX, through_outage},
        },
        failure::Failure,
    },
};
use dfs_proto::service::{Offsite, OffsiteChange, OffsiteDetails};

/// Sends a change.
pub(super) async fn change(
    master: &args::Master,
    change: OffsiteChange,
) -> Result<Option<Offsite>, Failure> {
    let attempt = async || {
        let admin = Admin::of(master).await?;
        ask!(
            admin,
            "off-site backups",
            offsite(change.clone()),
            3 * PAGE_TIMEOUT
        )
        .await
    };
    through_outage(OUTAGE_MAX, attempt).await
}

/// The state, for an administrator.
pub(super) async fn state(master: &args::Master) -> Result<Option<Offsite>, Failure> {
    change(master, OffsiteChange::Renew(0)).await
}

/// The options and the upkeep.
pub(super) async fn details(master: &args::Master) -> Result<OffsiteDetails, Failure> {
    let attempt = async || {
        let admin = Admin::of(master).await?;
        ask!(admin, "off-site backups", offsite_details())
            .await
            .map(Option::unwrap_or_default)
    };
    through_outage(OUTAGE_MAX, attempt).await
}

/// Whether a state has the run with this token. Its snapshot has then been pinned since its start.
pub(super) fn has_run(state: Option<Offsite>, token: u64) -> bool {
    state
        .and_then(|state| state.run)
        .is_some_and(|run| run.token == token)
}
