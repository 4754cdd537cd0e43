//! Arguments of `dfs authority`.

use super::{master::Master, trust::Listing};
use clap::{Args, Subcommand};
use dfs_host::settings::parse_path;
use std::path::PathBuf;

/// Subcommands of `dfs authority`.
#[derive(Debug, Subcommand)]
pub(crate) enum Authority {
    /// Save the authority, so that all machines accept a recovered master
    Export(AuthorityExport),
    /// Replace the authority; running daemons and mounts change over by themselves
    Renew(AuthorityRenew),
    /// List the identities that a renewal is waiting for
    Status(Listing),
    /// Make an intermediate CA with which Vault or cert-manager certifies clients
    Issuer(AuthorityIssuer),
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityExport {
    #[command(flatten)]
    pub(crate) master: Master,

    /// A new file, or `-` for standard output
    pub(crate) file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityRenew {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// End the old authority at once, after a theft; machines that are off must join again
    #[arg(long)]
    pub(crate) now: bool,

    /// Complete a waiting renewal; machines that have not changed over must join again
    #[arg(long, conflicts_with = "now")]
    pub(crate) finish: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityIssuer {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Folder for the new files tls.key, tls.crt and ca.crt
    #[arg(value_name = "DIR", value_parser = parse_path)]
    pub(crate) folder: PathBuf,
}
