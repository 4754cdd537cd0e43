//! A mount's descriptions: its source in the mount table, a JSON report on a socket, and its health.

use crate::wire::Address;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// A snapshot of a mount's operations in flight.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MountReport {
    /// The mount's process id.
    pub pid: u32,
    /// The version of the program.
    pub version: String,
    /// The URL of the mount's metrics, unless they are off.
    pub metrics: Option<String>,
    /// Outstanding application requests, oldest first; truncated if there are many.
    pub requests: Vec<Pending>,
    /// The total number of outstanding requests.
    pub requests_total: u64,
    /// The mount's own waits, longest first; truncated if there are many.
    pub waits: Vec<Pending>,
    /// The earlier processes of this mount.
    pub lineage: Lineage,
    /// The disk cache, if there is one.
    pub disk_cache: Option<DiskCacheReport>,
}

/// The state of a mount's disk cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskCacheReport {
    /// The folder of this file system's blocks.
    pub folder: String,
    /// The size that the cache may reach.
    pub bytes_max: u64,
    /// The error for which reads bypass the cache at present.
    pub failure: Option<String>,
}

/// The processes that have served a mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The process that starts the others.
    pub supervisor: Option<u32>,
    /// The number of reloads.
    pub handovers: u64,
    /// The number of processes that ended unexpectedly.
    pub crashes: u64,
    /// The number of files that lost written bytes in those crashes.
    pub lost_files: u64,
    /// The inodes of the last such files.
    pub lost_inodes: Vec<u64>,
    /// The number of crashes after which the programs were cut off.
    #[serde(default)]
    pub aborts: u64,
}

/// The default name of the hidden directory that shows the snapshots.
pub const SNAPDIR: &str = ".snapshot";

/// A mount answers a read of this extended attribute with its name for [`SNAPDIR`], which may be empty.
pub const SNAPDIR_XATTR: &str = "system.dfs.snapdir";

/// Reading this extended attribute makes a mount keep the file until the kernel forgets it.
pub const PIN_XATTR: &str = "trusted.dfs.pin";

/// The words with which the purpose of a mount's session begins. The mount point follows.
pub const PURPOSE: &str = "mount of ";

/// A mount's report to the master, which cannot verify it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountHealth {
    /// The mount point.
    pub point: String,
    /// The version of the program.
    pub build: String,
    /// The setting that mounts it at each boot, if any.
    pub starter: Option<Starter>,
    /// A number that changes with each boot and each clean end, and the process id of its supervisor.
    pub run: (u64, u32),
    /// See [`Lineage::handovers`].
    pub reloads: u64,
    /// See [`Lineage::crashes`].
    pub crashes: u64,
    /// See [`Lineage::aborts`].
    pub aborts: u64,
    /// Whether acknowledged changes have waited for a long time.
    pub has_unsent: bool,
    /// Set in the last report.
    pub ending: Option<Ending>,
}

/// A setting that mounts at each boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Starter {
    /// An enabled instance of dfs-mount@.service.
    Unit,
    /// A line of /etc/fstab.
    Fstab,
}

/// The reason for which a mount no longer serves its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// Its machine keeps running.
    Unmounted,
    /// Its machine stops.
    Shutdown,
    /// It still runs, but its subdirectory is removed or moved. This is never stored.
    Stale,
}

/// The result of a reload.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Reloaded {
    /// The version before.
    pub from: String,
    /// The version now.
    pub to: String,
    /// How long programs waited.
    pub paused_seconds: f64,
    /// The handles that stayed open.
    pub open_files: u64,
    /// The ranges that stayed locked.
    pub locks: u64,
}

/// Returns the prefix of the abstract socket name of a mount's supervisor; the process id follows. A
/// connection requests a reload, and gets `Result<Reloaded, String>` as JSON.
pub fn reload_names(device: &str) -> String {
    format!("dfs/reload/{device}/")
}

/// An operation in flight.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pending {
    /// A description of the operation.
    pub what: String,
    /// The affected inode, if any.
    pub inode: Option<u64>,
    /// The age in seconds.
    pub seconds: f64,
}

/// Returns the prefix of the abstract Unix socket names for the mount with device number
/// `major:minor`. Several processes may match: a device number is soon reused, while the old
/// mount's process may still run.
pub fn socket_names(device: &str) -> String {
    format!("dfs/mount/{device}/")
}

/// Returns the abstract socket name of one process. The name disappears however the process ends.
pub fn socket_name(device: &str, pid: u32) -> String {
    format!("{}{pid}", socket_names(device))
}

/// Returns the abstract socket name on which a mount's process says why it ended with an error. It
/// accepts connections only as it exits, and sends nothing after a clean end.
pub fn outcome_name(device: &str, pid: u32) -> String {
    format!("dfs/outcome/{device}/{pid}")
}

/// Returns the prefix of the abstract socket names on which a mount relays admin requests; the
/// process id follows. These links have no handshake, so the name has the protocol version.
///
/// A link begins with one byte from the mount. It is 1 if /proc does not show the caller. That caller then
/// proves its access with a descriptor of the mount's root.
pub fn relay_names(device: &str, protocol: u32) -> String {
    format!("dfs/proving-relay/{protocol}/{device}/")
}

/// A relay's `find` succeeds for this word if the mount maps ids or squashes the caller. It is no absolute
/// path, so it names no file.
pub const TRANSLATES_IDS: &str = "translates-ids";

/// Prefix of an encoded source.
const SOURCE: &str = "dfs@";

/// Bytes that a source escapes, so that an address cannot add an option for fusermount3.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'.')
    .remove(b'_')
    .remove(b'-')
    .remove(b':')
    .remove(b'/')
    .remove(b'[')
    .remove(b']');

/// Encodes comma-separated master addresses as a mount source: `dfs@ADDRESS+ADDRESS`.
pub fn source_of(masters: &str) -> String {
    let encode = |address| utf8_percent_encode(address, ESCAPED).to_string();
    let addresses: Vec<String> = masters.split(',').map(encode).collect();
    format!("{SOURCE}{}", addresses.join("+"))
}

/// Reverses [`source_of`]. A source without the prefix is a list of addresses already.
pub fn masters_of(source: &str) -> String {
    match source.strip_prefix(SOURCE) {
        Some(encoded) => percent_decode_str(&encoded.replace('+', ","))
            .decode_utf8_lossy()
            .into_owned(),
        None => source.to_owned(),
    }
}

/// The port of a master whose address names none.
pub const MASTER_PORT: u16 = 7400;

/// Adds the default port to each bare host in a list of masters. A number alone is no host.
pub fn with_ports(masters: &str) -> String {
    let complete = |text: &str| {
        let whole = format!("{}:{MASTER_PORT}", text.trim());
        match (whole.parse(), text.trim().parse::<u64>()) {
            (Ok(Address::Tcp(_)), Err(_)) => whole,
            _ => text.to_owned(),
        }
    };
    Vec::from_iter(masters.split(',').map(complete)).join(",")
}

/// Splits `MASTERS[:/PATH]`.
pub fn split_source(source: &str) -> (&str, Option<&str>) {
    let is_socket = |at: &usize| source[..*at].rsplit([',', ' ']).next() == Some("unix");
    let mut colons = source.match_indices(":/").map(|(at, _)| at);
    match colons.find(|at| !is_socket(at)) {
        Some(at) => (&source[..at], Some(&source[at + 1..])),
        None => (source, None),
    }
}

/// The ioctl on any directory of a mount that makes all its changes durable: `_IO('d', 0xf5)`.
pub const SYNC_IOCTL: u32 = 0x64f5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_may_have_a_path_and_may_lack_ports() {
        for (source, masters, path) in [
            (
                "a,b:1,[::1]:/x,y:/z",
                "a:7400,b:1,[::1]:7400",
                Some("/x,y:/z"),
            ),
            ("unix:/s,unix:/t:/home", "unix:/s,unix:/t", Some("/home")),
            (":/", "", Some("/")),
            ("7400,unix,a:home,::1", "7400,unix,a:home,::1", None),
        ] {
            let (listed, found) = split_source(source);
            assert_eq!((&*with_ports(listed), found), (masters, path));
        }
    }

    #[test]
    fn a_source_preserves_addresses_and_cannot_add_an_option() {
        for (masters, source) in [
            ("127.0.0.1:7400,[::1]:7400", "dfs@127.0.0.1:7400+[::1]:7400"),
            ("unix:/my c++/ü%", "dfs@unix:/my%20c%2B%2B/%C3%BC%25"),
            ("a,suid\\,\n\0", "dfs@a+suid%5C+%0A%00"),
        ] {
            assert_eq!(source_of(masters), source);
            assert_eq!(masters_of(source), masters);
            assert_eq!(masters_of(masters), masters);
        }
    }
}
