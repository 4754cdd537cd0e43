//! Counts the waits for the kernel that have reached their limit. docs/internals/leases.md lists the effects.

use dfs_host::monitor::{Counters, Operation, Scrape};
use std::sync::LazyLock;

dfs_host::operations! {
    /// The bounded waits.
    pub(super) enum Wait {
        Names = "names",
        Listing = "listing",
        Reads = "reads",
        Releases = "releases",
    }
}

static EXPIRIES: LazyLock<Counters<Wait>> = LazyLock::new(Counters::default);

/// Records an expiry. Only those of names and releases occur on a mount that is merely busy.
pub(super) fn note(wait: Wait) {
    EXPIRIES.of(wait).inc();
    if !matches!(wait, Wait::Names | Wait::Releases) {
        tracing::info!(wait = wait.name(), "a wait for the kernel has expired");
    }
}

/// Adds the counters to a scrape.
pub(crate) fn measure(scrape: &mut Scrape<'_>) {
    scrape.counters(
        "dfs_mount_expired_waits_total",
        "Waits for the kernel that have reached their limit.",
        |wait| EXPIRIES.of(wait).get(),
    );
}
