//! Arguments of `dfs volumes`.

use clap::{Args, Subcommand};
use dfs_host::settings::parse_path;
use std::path::PathBuf;

/// Subcommands of `dfs volumes`.
#[derive(Debug, Subcommand)]
pub(crate) enum Volumes {
    /// Offer the volume driver `dfs` to Docker and Podman on this machine
    ///
    /// Each volume is a directory below DIR, which must be the same on all machines. A volume's
    /// options are size, copies, uid, gid and mode.
    Enable(VolumesEnable),
    /// Withdraw the driver from this machine; the volumes stay
    Disable,
    /// Answer Docker and Podman, as dfs-volumes.service does
    #[command(hide = true)]
    Serve,
    /// Start containers whose mount has returned, as dfs-containers.service does
    #[command(hide = true)]
    Revive,
}

#[derive(Debug, Args)]
pub(crate) struct VolumesEnable {
    /// The directory of all volumes, below a mount [default: as before, or /mnt/dfs/volumes]
    #[arg(value_name = "DIR", value_parser = parse_path)]
    pub(crate) directory: Option<PathBuf>,
}
