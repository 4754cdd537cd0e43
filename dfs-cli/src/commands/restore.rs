//! `dfs restore`: runs dfs-master to build a data folder from a backup. Only dfs-master knows the
//! folder's format.

use crate::{
    args,
    shared::{
        failure::{Failure, machine},
        launch::program,
    },
};

/// Runs `dfs restore`.
pub(crate) fn run(args: &args::Restore) -> Result<(), Failure> {
    let mut command = program("dfs-master");
    command.arg("restore").arg(&args.file);
    command.arg("--data").arg(&args.data);
    if let Some(filesystem) = args.filesystem {
        command.args(["--filesystem", &filesystem.to_string()]);
    }
    command.args(args.discard_newer.then_some("--discard-newer"));
    if let Some(file) = &args.authority {
        command.arg("--authority").arg(file);
    }
    if let Some(folder) = &args.authority_folder {
        command.arg("--authority-folder").arg(folder);
    }
    let status = command.status().map_err(machine("start dfs-master"))?;
    match status.success() {
        true => Ok(()),
        // dfs-master has printed the reason.
        false => Err(Failure::NotRestored),
    }
}
