//! `dfs volumes`: the volume plugin of Docker and Podman, and the revival of their containers.
//!
//! docs/internals/volumes.md explains the design and its invariants.

mod enable;
mod error;
mod options;
mod plugin;
mod protocol;
mod revive;
mod settings;
mod store;
mod uses;

use crate::{args::Volumes, failure::Failure};
use dfs_host::logs::{self, LogFormat};
use std::io::Write;

/// Runs `dfs volumes`.
pub(crate) async fn run(args: &Volumes, out: &mut dyn Write) -> Result<(), Failure> {
    logs::init(LogFormat::Human, "info");
    match args {
        Volumes::Enable(args) => enable::enable(args, out).await,
        Volumes::Disable => enable::disable(out).await,
        Volumes::Serve => protocol::serve(settings::directory()?).await,
        Volumes::Revive => revive::run().await,
    }
}
