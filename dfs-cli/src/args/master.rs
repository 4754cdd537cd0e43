//! The options that all commands with a master share.

use clap::Args;
use dfs_host::settings::parse_timeout;
use std::time::Duration;

/// Options that select the master.
#[derive(Debug, Args)]
pub(crate) struct Master {
    /// Master addresses, separated by commas [default, in order: the path's mount, DFS_MASTER, the
    /// current directory's mount, the joined cluster, 127.0.0.1:7400 if a master listens there,
    /// the only cluster on this machine]
    #[arg(long, value_name = "ADDR", value_delimiter = ',')]
    pub(crate) master: Vec<String>,

    /// Time to wait for a reply
    #[arg(long, env = "DFS_TIMEOUT", default_value = "10s", value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Duration,
}

/// Accepts the sizes of a group.
pub(super) fn parse_count(text: &str) -> Result<u8, &'static str> {
    let count = text
        .trim()
        .parse()
        .ok()
        .filter(|count| [1, 3, 5].contains(count));
    count.ok_or("write 1, 3 or 5: an even number survives no more losses than the one before")
}
