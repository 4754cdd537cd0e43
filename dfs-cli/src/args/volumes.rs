//! Arguments of `dfs volumes`.

use clap::{Args, Subcommand};
use dfs_host::settings::parse_path;
use std::{convert::Infallible, path::PathBuf};

/// Subcommands of `dfs volumes`.
#[derive(Debug, Subcommand)]
pub(crate) enum Volumes {
    /// Offer the volume driver `dfs` to Docker and Podman on this machine
    ///
    /// Each volume is a directory below DIR, which must be the same on all machines. A volume's
    /// options are size, copies, shared, uid, gid and mode.
    Enable(VolumesEnable),
    /// Withdraw the driver from this machine; the volumes stay
    Disable,
    /// List the volumes with their owners, sizes, copies and oldest instants
    List(super::Listing),
    /// Make this machine the owner of a volume, although its owner answers
    ///
    /// The former owner commits its writes, loses all access, and stops the volume's containers.
    Take {
        /// The volume
        name: String,
    },
    /// Change the options of a volume
    Set {
        /// The volume
        name: String,
        /// size, copies, shared, uid, gid or mode, like size=20GiB
        #[arg(value_name = "OPTION=VALUE", required = true, value_parser = parse_option)]
        options: Vec<(String, String)>,
    },
    /// Roll a stopped volume back, or copy one of its states under a new name
    ///
    /// The result has the volume's options. A rollback keeps the former state as another volume, and
    /// prints the command that undoes it.
    Restore(VolumesRestore),
    /// Copy a stopped local volume, or a directory, into a new volume
    ///
    /// The copy has the same owners, modes, times, links and extended attributes. The original stays.
    Import(VolumesImport),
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

#[derive(Debug, Args)]
pub(crate) struct VolumesRestore {
    /// The volume
    pub(crate) name: String,

    /// Take the state of this time or named snapshot: 13:20, "2026-12-24 18:00" or 2h
    #[arg(long, value_name = "TIME", required_unless_present_any = ["from", "new_name"])]
    pub(crate) at: Option<String>,

    /// Take the state from this other volume
    #[arg(long, value_name = "VOLUME")]
    pub(crate) from: Option<String>,

    /// Create a new volume with that state, and leave this one as it is
    #[arg(long = "as", value_name = "NEW")]
    pub(crate) new_name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct VolumesImport {
    /// A local volume of Docker or Podman, or a directory's path with a slash
    pub(crate) source: String,

    /// The name in dfs [default: the source's name]
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) new_name: Option<String>,

    /// An option of the new volume, like size=20GiB
    #[arg(short = 'o', long = "opt", value_name = "OPTION=VALUE", value_parser = parse_option)]
    pub(crate) options: Vec<(String, String)>,
}

fn parse_option(text: &str) -> Result<(String, String), Infallible> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    Ok((key.to_owned(), value.to_owned()))
}
