//! Discovery of this machine's clusters, for commands and programs that name no master.
//!
//! Reads local files only, so a dead master or mount cannot delay it.

use crate::{identity, paths, procfs::mounts::Mount, settings::SettingsFile};
use dfs_proto::{
    mount::MASTER_PORT,
    wire::{Address, Keyring, Remembered},
};
use dfs_trust::Role;
use std::{
    collections::BTreeMap,
    env, fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

/// TCP_LISTEN, as /proc/net/tcp prints it.
const LISTENING: &str = "0A";

/// The joined cluster, else the default address if a process listens there, else each cluster of this
/// machine, else the default address. Each has its master addresses, and the reason for them.
pub fn of_this_machine(identity: Option<&Path>, mounts: &[Mount]) -> Vec<(String, String)> {
    let mut found = Vec::from_iter(joined(identity));
    if found.is_empty() && !listens_on_loopback(MASTER_PORT) {
        found.extend(discover(mounts));
    }
    if found.is_empty() {
        found.push((
            format!("127.0.0.1:{MASTER_PORT}"),
            "it is the default".to_owned(),
        ));
    }
    found
}

/// The identity of a client that names none. A quickstart cluster has its own.
pub fn client_keyring(master: Option<&Address>) -> Keyring {
    match master.and_then(quickstart_of) {
        Some(folder) => Keyring::watch(vec![folder.join("identity/client")]),
        None => identity::keyring(None, Role::Client).unwrap_or_default(),
    }
}

/// The master addresses of each cluster, with the place that names them.
///
/// An installed master hides all other clusters: its failure must not redirect commands to them.
fn discover(mounts: &[Mount]) -> BTreeMap<String, String> {
    if let Some(installed) = master_in(&paths::master_data()) {
        return BTreeMap::from([installed]);
    }
    let mounted = mounts
        .iter()
        .filter(|mount| is_trusted(mount))
        .filter_map(|mount| {
            let origin = format!("{} is mounted from it", mount.point.display());
            Some((mount.master.clone()?, origin))
        });
    let (running, crashed): (Vec<_>, Vec<_>) = started().partition(|data| has_master(data));
    let running = running.iter().filter_map(|data| master_of(data));
    let mut found: BTreeMap<_, _> = running.chain(mounted).collect();
    if found.is_empty() {
        found.extend(crashed.iter().filter_map(|data| master_of(data)));
    }
    found
}

/// Whether a mount belongs to this machine, and to root or the caller. Any user can mount with any
/// source, and must not redirect the commands of other users.
pub fn is_trusted(mount: &Mount) -> bool {
    let caller = nix::unistd::geteuid().as_raw();
    [Some(0), Some(caller)].contains(&mount.user) && mount.point.starts_with(paths::rooted("/"))
}

/// The masters that `dfs init` or `dfs join` recorded for an identity, this user or this machine.
pub fn joined(identity: Option<&Path>) -> Option<(String, String)> {
    let personal = || master_in(&paths::personal_identity()?);
    let recorded = identity
        .and_then(master_in)
        .or_else(personal)
        .or_else(installed_master);
    // The socket of a secured quickstart also leads to its identity.
    let mut quickstarts = started().filter_map(|data| master_of(&data));
    recorded.or_else(|| quickstarts.find(|(master, _)| has_default_port(master)))
}

fn installed_master() -> Option<(String, String)> {
    let folders = [Role::Admin, Role::Client, Role::Minion].map(paths::identity);
    if !folders.iter().any(|folder| folder.exists()) {
        // The machine of a recovered master has only the authority.
        fs::read_dir(paths::authority()).ok()?.next()?.ok()?;
        return socket_in(&paths::master_data());
    }
    // The master's socket works even if the administrator's key is lost.
    socket_in(&paths::master_data()).or_else(|| {
        let file = paths::settings().join("mount.toml");
        let masters = SettingsFile::open(&file).ok()?.get("master")?;
        Some((masters, format!("{} names it", file.display())))
    })
}

/// The folder of the quickstart cluster whose master has this socket.
pub fn quickstart_of(master: &Address) -> Option<PathBuf> {
    let Address::Unix(socket) = master else {
        return None;
    };
    let folder = std::path::absolute(socket)
        .ok()?
        .ancestors()
        .nth(2)?
        .to_owned();
    (socket.ends_with("master/socket") && folder.join("run/dir").exists()).then_some(folder)
}

fn has_default_port(master: &str) -> bool {
    let folder = master.parse().ok().as_ref().and_then(quickstart_of);
    let noted = folder.and_then(|folder| master_in(&folder.join("identity/admin")));
    noted.is_some_and(|(address, _)| address.ends_with(&format!(":{MASTER_PORT}")))
}

fn socket_in(folder: &Path) -> Option<(String, String)> {
    let socket = folder.join("socket");
    // A stopped master of a group still leads to the others.
    let is_member = folder.join(Remembered::FILE).exists() && !folder.join("removed").exists();
    let origin = "it is the socket of this machine's master".to_owned();
    (is_member || socket.exists()).then(|| (format!("unix:{}", socket.display()), origin))
}

/// The default parent of the data folders of `dfs up`.
pub fn state_folder() -> Option<PathBuf> {
    let named = env::var_os("XDG_STATE_HOME").filter(|value| !value.is_empty());
    let in_home = || Some(env::home_dir()?.join(".local/state"));
    Some(named.map(PathBuf::from).or_else(in_home)?.join("dfs"))
}

/// The entries of [`state_folder`].
pub fn default_folders() -> impl Iterator<Item = PathBuf> {
    let entries = state_folder().and_then(|state| fs::read_dir(state).ok());
    entries
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.path().canonicalize().ok())
}

/// The default folders whose cluster `dfs up` has started and `dfs down` has not stopped.
fn started() -> impl Iterator<Item = PathBuf> {
    default_folders().filter(|data| data.join("run/master.pid").exists())
}

/// Whether the master runs. A process that reuses its pid has another output.
fn has_master(data: &Path) -> bool {
    ["master", "master-2", "master-3"].iter().any(|name| {
        let pid = fs::read_to_string(data.join(format!("run/{name}.pid")));
        let output = pid.and_then(|pid| fs::read_link(format!("/proc/{}/fd/1", pid.trim())));
        output.is_ok_and(|log| log.starts_with(data))
    })
}

fn master_of(data: &Path) -> Option<(String, String)> {
    match data.join("identity").exists() || data.join("master-2").exists() {
        true => socket_in(&data.join("master")),
        false => master_in(&data.join("master")),
    }
}

fn master_in(folder: &Path) -> Option<(String, String)> {
    let file = folder.join("address");
    let address = fs::read_to_string(&file).ok()?.lines().next()?.to_owned();
    Some((address, format!("{} names it", file.display())))
}

/// Whether a process accepts connections at this port of 127.0.0.1.
fn listens_on_loopback(port: u16) -> bool {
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
