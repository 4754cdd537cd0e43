//! The kernel's side of a mount, as it shows it: a connection with a number, and files to look at it and to end it.

use nix::mount::{MsFlags, mount};
use std::{
    fs::{self, File},
    io::{self, Write},
};

/// Where the connections are, and the type of what is mounted there for that.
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

/// A connection of the kernel's to a FUSE file system.
pub(super) struct Connection<'a> {
    number: &'a str,
}

impl Connection<'_> {
    /// The one behind a mount with this device, `major:minor`.
    pub(super) fn of(device: &str) -> Option<Connection<'_>> {
        let (_, number) = device.split_once(':')?;
        Some(Connection { number })
    }

    /// Requests that are not answered; none where that is not shown.
    pub(super) fn waiting(&self) -> u64 {
        let shown = fs::read_to_string(self.file("waiting")).unwrap_or_default();
        shown.trim().parse().unwrap_or(0)
    }

    /// The file that ends the connection when something is written to it. Opened, it stays that of this connection,
    /// whoever has its number later.
    pub(super) fn breaker(&self) -> io::Result<File> {
        let open = || File::options().write(true).open(self.file("abort"));
        open().or_else(|error| {
            if fs::read_dir(CONNECTIONS)?.next().is_some() {
                return Err(error);
            }
            // Where systemd runs, it has done so.
            let nothing = None::<&str>;
            let flags = MsFlags::empty();
            mount(Some(CONTROLS), CONNECTIONS, Some(CONTROLS), flags, nothing)?;
            open()
        })
    }

    /// Ends it: what was asked and is not answered fails, and so does all that is asked from then on.
    pub(super) fn cut_off(&self) -> io::Result<()> {
        self.breaker()?.write_all(b"1")
    }

    fn file(&self, name: &str) -> String {
        format!("{CONNECTIONS}/{}/{name}", self.number)
    }
}
