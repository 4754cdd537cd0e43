//! Runs other programs, and commands of `dfs`, to their end.

use super::error::Error;
use dfs_host::paths;
use dfs_trust::{Credentials, Role};
use std::{
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, Stdio},
};

/// Whether this machine has an administrator's identity.
pub(super) fn is_admin() -> bool {
    matches!(
        Credentials::load(&paths::identity(Role::Admin)),
        Ok(Some(_))
    )
}

/// This program, which finds the cluster by its directory.
pub(super) fn dfs(directory: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("dfs").current_dir(directory);
    command
}

/// Removes a tree, if it exists. `dfs undo` takes back one process of `rm` as a whole.
pub(super) fn remove_tree(path: &Path) -> Result<(), Error> {
    output(
        Command::new("rm")
            .args(["-rf", "--one-file-system"])
            .arg(path),
    )
    .map(drop)
}

/// Returns a program's output, or its message.
pub(super) fn output(command: &mut Command) -> Result<String, Error> {
    output_for(command, Stdio::null())
}

pub(super) fn output_for(command: &mut Command, input: Stdio) -> Result<String, Error> {
    // With these variables, Podman would leave its containers in this service's control group.
    let command = command
        .env_remove("INVOCATION_ID")
        .env_remove("NOTIFY_SOCKET");
    let output = command.stdin(input).output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(Error::Program(text(&output.stderr))),
    }
}
