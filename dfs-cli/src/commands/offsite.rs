//! `dfs offsite`: scheduled, encrypted backups of one snapshot, which restic stores (H9).

mod backups;
mod key;
mod masters;
mod private;
mod restic;
mod restore;
mod run;
mod save;
mod settings;
mod setup;
mod signs;
mod upkeep;

use crate::{
    args::Offsite,
    shared::{failure::Failure, text::print},
};
use key::Key;
use restic::Restic;
use restore::restore;
use std::io::Write;

/// Runs `dfs offsite`.
pub(crate) async fn run(args: &Offsite, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        Offsite::Init(args) => setup::init(args, out).await,
        Offsite::Join(args) => setup::join(args, out).await,
        Offsite::Run(args) => run::run(args, out).await,
        Offsite::List(args) => {
            backups::list(
                &Restic::with(Key::chosen(args.key.as_deref())?)?,
                args.json,
                out,
            )
            .await
        }
        Offsite::Check(args) => {
            let restic = Restic::with(Key::chosen(None)?)?;
            match upkeep::check(&args.master, &restic, args.all).await {
                Err(fault) if fault.kind == upkeep::DAMAGED => {
                    Err(Failure::Needed(Failure::from(fault).to_string()))
                }
                verdict => print(out, verdict?),
            }
        }
        Offsite::Restore(args) => restore(args, out).await,
        Offsite::Stop(master) => setup::stop(master, out).await,
    }
}
