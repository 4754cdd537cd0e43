//! `dfs volumes`: the volume plugin of Docker and Podman, its commands, and the revival of containers.
//!
//! docs/internals/volumes.md explains the design and its invariants.

mod enable;
mod engine;
mod error;
mod import;
mod list;
mod marks;
mod ownership;
mod plugin;
mod protocol;
mod restore;
mod revive;
mod settings;
mod store;
mod tend;
mod uses;

use crate::{
    args::Volumes,
    shared::{failure::Failure, text::print},
};
use dfs_host::logs::{self, LogFormat};
use std::io::Write;
use store::{Options, Store};

/// Runs `dfs volumes`.
pub(crate) async fn run(args: &Volumes, out: &mut dyn Write) -> Result<(), Failure> {
    logs::init(LogFormat::Human, "info");
    match args {
        Volumes::Enable(args) => enable::enable(args, out).await,
        Volumes::Disable => enable::disable(out).await,
        Volumes::List(args) => list::run(args, out).await,
        Volumes::Take { name } => print(out, Store::as_root()?.take(name)?),
        Volumes::Set { name, options } => {
            let options = Options::of(options.iter().cloned())?;
            Store::as_root()?.set(name, &options)?;
            let stops = " If several machines use it, all but one stop their containers.";
            let stops = if options.is_shared == Some(false) {
                stops
            } else {
                ""
            };
            print(
                out,
                format!("The volume {name} has the new options.{stops}"),
            )
        }
        Volumes::Restore(args) => restore::run(&Store::as_root()?, args, out).await,
        Volumes::Import(args) => import::run(&Store::as_root()?, args, out),
        Volumes::Serve => protocol::serve(Store::at(settings::directory()?)).await,
        Volumes::Revive => revive::run().await,
    }
}
