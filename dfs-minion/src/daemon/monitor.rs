//! Serves a minion's metrics over HTTP. A scrape touches no disk, so a hung disk cannot stall it.

use crate::{
    settings::Settings,
    store::{Drive, Store},
};
use dfs_host::monitor::{Endpoint, EndpointError, Scrape, Site};
use dfs_proto::wire::Address;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The default port, for a minion that listens on TCP.
const PORT: u16 = 7481;

/// Serves in a task of `serving` until `stop`. Returns the URL, unless metrics are off.
pub(super) async fn start(
    settings: &Settings,
    store: &Arc<Store>,
    serving: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> Result<Option<String>, EndpointError> {
    let default_port = matches!(settings.listen.parse(), Ok(Address::Tcp(_))).then_some(PORT);
    let Some(endpoint) = Endpoint::open(settings.metrics.as_ref(), default_port).await? else {
        return Ok(None);
    };
    let url = endpoint.url();
    let (monitor, stop) = (Arc::new(Monitor(Arc::clone(store))), stop.clone());
    serving.spawn(async move {
        stop.run_until_cancelled(endpoint.serve(monitor)).await;
    });
    Ok(Some(url))
}

struct Monitor(Arc<Store>);

impl Site for Monitor {
    fn measure(&self, scrape: &mut Scrape<'_>) {
        let store = &self.0;
        store.metrics.measure(scrape);
        scrape.counter(
            "dfs_minion_damaged_replicas_total",
            "Times that a replica was found damaged.",
            store.damages(),
        );
        let mut by_disk = |name: &str, help: &str, value: fn(&Drive) -> u64| {
            let drives = store.drives();
            let series = drives
                .iter()
                .map(|drive| ([("disk", drive.path.as_str())], value(drive)));
            scrape.gauges(name, help, series);
        };
        by_disk("dfs_minion_disk_size_bytes", "Size of the disk.", |drive| {
            drive.space.room().0
        });
        by_disk(
            "dfs_minion_disk_free_bytes",
            "Space available for blocks.",
            |drive| drive.space.room().1,
        );
        by_disk(
            "dfs_minion_disk_used_bytes",
            "Size of the block files.",
            |drive| drive.space.held().0,
        );
        by_disk(
            "dfs_minion_disk_replicas",
            "Block files on the disk.",
            |drive| drive.space.held().1,
        );
        by_disk(
            "dfs_minion_disk_failed",
            "1 if an error has taken the disk out of service.",
            |drive| drive.failed().is_some().into(),
        );
        by_disk(
            "dfs_minion_disk_queue_length",
            "Jobs that wait for a disk thread.",
            |drive| drive.threads.queued() as u64,
        );
    }
}
