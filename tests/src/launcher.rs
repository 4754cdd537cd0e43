//! Spawns processes from a thread that has no file open on any mount.
//!
//! A child holds copies of its parent's descriptors until exec. Closing one on a FUSE mount sends a
//! flush and waits for the mount. A restarted master would thus deadlock: its exec waits for a
//! flush that needs the master.

use crate::kernel;
use dfs_proto::checksum::Crc32c;
use std::{
    env,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        LazyLock,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
};

/// A command, its output file, and the channel for the result.
type Order = (Command, PathBuf, SyncSender<io::Result<Child>>);

/// The launcher thread. It unshares its descriptor table before any mount exists.
static LAUNCHER: LazyLock<SyncSender<Order>> = LazyLock::new(|| {
    let (sender, orders) = sync_channel::<Order>(1);
    thread::spawn(move || {
        kernel::unshare_descriptors().expect("every thread may have its own descriptors");
        for (command, output, answer) in orders {
            // The caller may have panicked meanwhile.
            let _ = answer.send(spawn_here(command, &output));
        }
    });
    sender
});

/// Spawns a process with no stdin, appending stdout and stderr to a file.
pub(crate) fn spawn(mut command: Command, output: &Path) -> io::Result<Child> {
    for variable in [
        "DFS_MASTER_THREADS",
        "DFS_MINION_THREADS",
        "DFS_FUSE_TASK_THREADS",
    ] {
        command.env(variable, env::var(variable).as_deref().unwrap_or(threads()));
    }
    let (answer, child) = sync_channel(1);
    let order = (command, output.to_path_buf(), answer);
    LAUNCHER.send(order).map_err(io::Error::other)?;
    child.recv().map_err(io::Error::other)?
}

/// The threads of this test's daemons and mounts: the default of two cores, or that of eight.
/// The test's name decides, so every machine runs the same half of the tests on each runtime.
fn threads() -> &'static str {
    let name = env::var("NEXTEST_TEST_NAME").ok();
    let name = name.or_else(|| thread::current().name().map(str::to_owned));
    match Crc32c::of(name.unwrap_or_default().as_bytes()).0 % 2 {
        0 => "1",
        _ => "4",
    }
}

fn spawn_here(mut command: Command, output: &Path) -> io::Result<Child> {
    let output = File::options().append(true).create(true).open(output)?;
    command
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()
}
