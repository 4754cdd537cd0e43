//! `dfs sync`: makes all changes of this machine's mounts durable.

use crate::{
    args,
    shared::{
        deadline::{self, in_time},
        failure::Failure,
        mounts::{chosen, sync},
        text::printable,
    },
};
use std::os::unix::ffi::OsStrExt;

/// Runs `dfs sync`.
pub(crate) fn run(args: &args::SyncMount) -> Result<(), Failure> {
    deadline::watch(args.timeout);
    let mounts = chosen(args.dir.as_deref())?;
    let mut failures = Vec::from_iter(
        mounts
            .is_empty()
            .then(|| "no dfs is mounted on this machine".to_owned()),
    );
    for mount in &mounts {
        // The user may be unable to read the mount's root.
        let named = args.dir.as_deref().filter(|dir| in_time(|| dir.is_dir()));
        let Err(error) = in_time(|| sync(named.unwrap_or(&mount.point))) else {
            continue;
        };
        let why = format!("{error}; keep your originals, and see `dfs conflicts` and `dfs status`");
        failures.push(format!(
            "{} is not synced: {why}",
            printable(mount.point.as_os_str().as_bytes())
        ));
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::Declined(failures.join("\ndfs: "))),
    }
}
