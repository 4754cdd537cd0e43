//! Inspects and aborts a FUSE connection through /sys/fs/fuse/connections.

use nix::mount::{MsFlags, mount};
use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

/// Mount point and type of the FUSE control file system.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";
const CONTROLS: &str = "fusectl";

/// Warns if the kernel limits the duration of FUSE requests (Linux 6.15 and newer).
pub(super) fn warn_of_request_timeouts() {
    for name in ["default_request_timeout", "max_request_timeout"] {
        let value = fs::read_to_string(format!("/proc/sys/fs/fuse/{name}")).unwrap_or_default();
        if let Ok(seconds @ 1..) = value.trim().parse::<u32>() {
            tracing::warn!(
                "fs.fuse.{name} is {seconds} s: the kernel aborts this mount when a request waits \
                 longer, for example for a lock; run `sysctl fs.fuse.{name}=0` and mount again"
            );
        }
    }
}

/// A kernel FUSE connection.
pub(super) struct Connection {
    folder: PathBuf,
    /// Bound to this connection. After an unmount, its number can name another program's mount.
    /// With a read-only /sys this is an error, but the requests can still be counted.
    abort: io::Result<File>,
}

impl Connection {
    /// Opens the connection of the mount with this device, `major:minor`, which must be mounted.
    pub(super) fn open(device: &str) -> Option<Connection> {
        let (_, number) = device.split_once(':')?;
        let folder = Path::new(CONNECTIONS).join(number);
        let open = || File::options().write(true).open(folder.join("abort"));
        let abort = open().or_else(|error| {
            if fs::read_dir(CONNECTIONS)?.next().is_some() {
                return Err(error);
            }
            // Mount fusectl, as systemd normally does.
            let nothing = None::<&str>;
            let flags = MsFlags::empty();
            mount(Some(CONTROLS), CONNECTIONS, Some(CONTROLS), flags, nothing)?;
            open()
        });
        Some(Connection { folder, abort })
    }

    /// The connection of an earlier process, with its [`Connection::abort_file`].
    pub(super) fn inherit(device: &str, abort: File) -> Option<Connection> {
        let folder = Path::new(CONNECTIONS).join(device.split_once(':')?.1);
        Some(Connection {
            folder,
            abort: Ok(abort),
        })
    }

    /// Returns the number of pending requests, or 0 if it is unavailable.
    pub(super) fn waiting(&self) -> u64 {
        let shown = fs::read_to_string(self.folder.join("waiting")).unwrap_or_default();
        shown.trim().parse().unwrap_or(0)
    }

    /// Returns a descriptor that aborts this connection when it is written to.
    pub(super) fn abort_file(&self) -> io::Result<File> {
        match &self.abort {
            Ok(file) => file.try_clone(),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    /// Aborts the connection, which fails all pending and future requests.
    pub(super) fn cut_off(&self) -> io::Result<()> {
        self.abort_file()?.write_all(b"1")
    }
}
