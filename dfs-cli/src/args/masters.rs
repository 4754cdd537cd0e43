//! Arguments of `dfs master`.

use super::{master::Master, trust::Listing};
use clap::{Args, Subcommand};

/// Subcommands of `dfs master`. `dfs invite master` adds one.
#[derive(Debug, Subcommand)]
pub(crate) enum Masters {
    /// Show which master leads, and how far the others lag
    List(Listing),
    /// Make a master the leader
    Lead(MasterNamed),
    /// Remove a master from the group; its process exits
    Remove(MasterNamed),
    /// After a rollback has stopped the masters: continue from this machine's state
    Keep {
        /// Continue even though another master has a newer state, which is then lost
        #[arg(long)]
        discard_newer: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MasterNamed {
    #[command(flatten)]
    pub(crate) master: Master,

    /// A master's name, address or id, as `dfs master list` shows them
    pub(crate) name: String,
}
