//! The daemons inside this executable. The name in `argv[0]` selects one, so a symbolic link suffices.

use nix::{sys::prctl, unistd::setsid};
use std::{
    env,
    ffi::CString,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode},
};

/// The variable that makes a daemon leave the caller's session, and with it the terminal's signals.
pub(super) const DETACH: &str = "DFS_DETACH";

/// A command that runs this executable as the daemon `name`.
pub(crate) fn program(name: &str) -> Command {
    let own = env::current_exe().unwrap_or_else(|_| "dfs".into());
    // With the path of an installed link, an operator can rerun the line that ps shows.
    let link = Some(own.with_file_name(name)).filter(|link| link.exists());
    let mut command = Command::new(own);
    command.arg0(link.unwrap_or_else(|| name.into()));
    command
}

/// Runs a daemon and returns its exit code, if this process was started under a daemon's name.
pub(crate) fn run_as_daemon() -> Option<ExitCode> {
    let called = PathBuf::from(env::args_os().next()?);
    let name = called.file_name()?.to_str()?;
    let main = match name {
        "dfs-master" => dfs_master::program::main,
        "dfs-minion" => dfs_minion::program::main,
        "dfs-fuse" => dfs_fuse::program::main,
        _ => return None,
    };
    // The kernel names a process after its file. A daemon also works if these calls fail.
    let _ = prctl::set_name(&CString::new(name).ok()?);
    if env::var_os(DETACH).is_some() {
        let _ = setsid();
    }
    Some(main())
}
