//! Dispatches `dfs offsite`.

use super::{backups, key::Key, restic::Restic, restore::restore, setup};
use crate::{args::Offsite, failure::Failure};
use std::io::Write;

/// Runs `dfs offsite`.
pub(crate) async fn run(args: &Offsite, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        Offsite::Init(args) => setup::init(args, out).await,
        Offsite::Join(args) => setup::join(args, out).await,
        Offsite::Run(args) => super::run::run(args, out).await,
        Offsite::List(args) => {
            backups::list(
                &Restic::with(Key::chosen(args.key.as_deref())?)?,
                args.json,
                out,
            )
            .await
        }
        Offsite::Check(args) => {
            super::run::check(
                &args.master,
                &Restic::with(Key::chosen(None)?)?,
                args.all,
                out,
            )
            .await
        }
        Offsite::Restore(args) => restore(args, out).await,
        Offsite::Stop(master) => setup::stop(master, out).await,
    }
}
