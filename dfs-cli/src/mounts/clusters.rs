//! Discovery of this machine's clusters, for commands that name no master.
//!
//! Reads local files only, so a dead master or mount cannot delay it.

use super::Mount;
use std::{
    collections::BTreeMap,
    env, fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

/// Data folder of the master that the systemd unit starts.
const INSTALLED: &str = "/var/lib/dfs/master";

/// TCP_LISTEN, as /proc/net/tcp prints it.
const LISTENING: &str = "0A";

/// The master addresses of each cluster, with the place that names them.
///
/// An installed master hides all other clusters: its failure must not redirect commands to them.
pub(crate) fn discover(mounts: &[Mount]) -> BTreeMap<String, String> {
    if let Some(installed) = master_in(Path::new(INSTALLED)) {
        return BTreeMap::from([installed]);
    }
    let caller = nix::unistd::geteuid().as_raw();
    // Any user can mount with any source, and must not redirect the commands of other users.
    let trusted = |mount: &&Mount| [Some(0), Some(caller)].contains(&mount.user);
    let mounted = mounts.iter().filter(trusted).filter_map(|mount| {
        let origin = format!("{} is mounted from it", mount.point.display());
        Some((mount.master.clone()?, origin))
    });
    quickstarts().chain(mounted).collect()
}

/// Masters that scripts/quickstart has started in its default folder and has not stopped.
fn quickstarts() -> impl Iterator<Item = (String, String)> {
    let folder = |name| {
        env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")));
    let entries = state.and_then(|state| fs::read_dir(state.join("dfs")).ok());
    entries
        .into_iter()
        .flatten()
        .flatten()
        .filter(|data| data.path().join("run/master.pid").exists())
        .filter_map(|data| master_in(&data.path().join("master")))
}

fn master_in(folder: &Path) -> Option<(String, String)> {
    let file = folder.join("address");
    let address = fs::read_to_string(&file).ok()?.lines().next()?.to_owned();
    Some((address, format!("{} names it", file.display())))
}

/// Whether a process accepts connections at this port of 127.0.0.1.
pub(crate) fn listens_on_loopback(port: u16) -> bool {
    let loopback = u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets());
    let wanted = [
        format!("{loopback:08X}:{port:04X}"),
        format!("{:08X}:{port:04X}", 0),
        format!("{:032X}:{port:04X}", 0),
    ];
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    tables.iter().flatten().flat_map(|table| table.lines()).any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, local, _, LISTENING, ..] if wanted.iter().any(|one| one == local))
    })
}
