//! Mounts and unmounts with /dev/fuse and mount(2) or with fusermount3, and inspects and aborts the
//! connection in /sys.
//!
//! fuser's own mounting is not used. As root it sets the type `fuse` instead of `fuse.dfs`, and it
//! passes the source unescaped. It also unmounts the path again after the mount is gone, which can
//! hit another mount. This module passes fuser a mounted descriptor, and detaches exactly once.

use super::options::{self, MountOptions};
use dfs_host::{disk::receive_file, procfs::mounts::FSTYPE};
use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount},
};
use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{self, Write},
    os::{
        fd::{AsRawFd, OwnedFd, RawFd},
        unix::{fs::PermissionsExt, net::UnixStream},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub(super) const DEVICE: &str = "/dev/fuse";
const FUSERMOUNT: &str = "fusermount3";

/// Why mounting failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    /// The kernel has no FUSE.
    #[error("{DEVICE} is not there: load the kernel's module (modprobe fuse)")]
    NoDevice,
    /// fusermount3 is not installed.
    #[error("{FUSERMOUNT} is needed to mount as an ordinary user: install the package fuse3")]
    NoFusermount,
    /// fusermount3 refused.
    #[error("{FUSERMOUNT} refused: {0}{hint}", hint = apparmor_hint(.0))]
    FusermountRefused(String),
    /// The kernel refused.
    #[error("the kernel refused the mount: {0}")]
    Refused(#[from] Errno),
    /// Another I/O error.
    #[error("mounting failed: {0}")]
    Io(#[from] io::Error),
}

/// Mounts on `dir`, and returns the descriptor on which the kernel's requests arrive.
pub(crate) fn attach(
    dir: &Path,
    master: &str,
    options: &MountOptions,
) -> Result<OwnedFd, AttachError> {
    let source = dfs_proto::mount::source_of(master);
    // mount(2) takes the source apart from the options, so unescaped text is safe there.
    let direct = if options.plain_source {
        master
    } else {
        &source
    };
    match OpenOptions::new().read(true).write(true).open(DEVICE) {
        Ok(device) => match attach_directly(device.as_raw_fd(), dir, direct, options) {
            Ok(()) => return Ok(device.into()),
            Err(Errno::EPERM) => {}
            Err(errno) => return Err(errno.into()),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(AttachError::NoDevice),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        Err(error) => return Err(error.into()),
    }
    let _writable = Writable::make(dir);
    match attach_by_fusermount(dir, &source, options, !options.private) {
        Err(AttachError::FusermountRefused(why)) if why.contains("user_allow_other") => {
            tracing::info!(
                "only this user will see the mount: user_allow_other is not set in /etc/fuse.conf"
            );
            attach_by_fusermount(dir, &source, options, false)
        }
        other => other,
    }
}

/// A closed mount point that its owner may write until this is dropped, because fusermount3 demands that.
struct Writable(File, Permissions);

impl Writable {
    fn make(dir: &Path) -> Option<Writable> {
        let bare = File::open(dir).ok()?;
        let closed = Some(bare.metadata().ok()?.permissions()).filter(Permissions::readonly)?;
        let open = Permissions::from_mode(closed.mode() | 0o200);
        bare.set_permissions(open).ok()?;
        Some(Writable(bare, closed))
    }
}

impl Drop for Writable {
    fn drop(&mut self) {
        let _ = self.0.set_permissions(self.1.clone());
    }
}

/// Detaches the mount on `dir`, even if it is in use.
pub(crate) fn detach(dir: &Path) -> Result<(), AttachError> {
    let lazily = MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW;
    match nix::mount::umount2(dir, lazily) {
        Ok(()) => return Ok(()),
        Err(Errno::EPERM) => {}
        Err(errno) => return Err(errno.into()),
    }
    let mut fusermount = Command::new(FUSERMOUNT);
    fusermount.args(["-u", "-z", "--"]).arg(dir);
    let output = fusermount
        .stdin(Stdio::null())
        .output()
        .map_err(|_| AttachError::NoFusermount)?;
    if output.status.success() {
        return Ok(());
    }
    Err(refusal(&output.stderr))
}

fn attach_directly(
    device: RawFd,
    dir: &Path,
    source: &str,
    options: &MountOptions,
) -> Result<(), Errno> {
    let data = format!(
        "fd={device},rootmode={:o},user_id={},group_id={},default_permissions{}{}",
        libc::S_IFDIR,
        nix::unistd::getuid(),
        nix::unistd::getgid(),
        if options.private { "" } else { ",allow_other" },
        context(options),
    );
    mount(
        Some(source),
        dir,
        Some(FSTYPE),
        options.flags,
        Some(data.as_str()),
    )
}

fn attach_by_fusermount(
    dir: &Path,
    source: &str,
    options: &MountOptions,
    allow_other: bool,
) -> Result<OwnedFd, AttachError> {
    let mut words = options::words(options.flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV);
    words.push("default_permissions");
    words.extend(allow_other.then_some("allow_other"));
    let words = format!(
        "{},fsname={source},subtype=dfs{}",
        words.join(","),
        context(options)
    );
    let (ours, theirs) = UnixStream::pair()?;
    let mut fusermount = Command::new(FUSERMOUNT);
    fusermount.arg("-o").arg(words).arg("--").arg(dir);
    // fusermount3 sends the descriptor over the socket that this variable names: its stdin.
    fusermount
        .env("_FUSE_COMMFD", "0")
        .stdin(OwnedFd::from(theirs));
    let child = fusermount
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|_| AttachError::NoFusermount)?;
    drop(fusermount);
    let received = receive_file(&ours);
    let output = child.wait_with_output()?;
    match received? {
        Some(device) => Ok(device.into()),
        None => Err(refusal(&output.stderr)),
    }
}

/// The option with the SELinux label. Like mount(8), this omits it for a kernel without SELinux.
fn context(options: &MountOptions) -> String {
    let has_selinux =
        || fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("selinuxfs"));
    let label = options.context.as_ref().filter(|_| has_selinux());
    label.map_or_else(String::new, |label| format!(",context=\"{label}\""))
}

/// mount(2) gives the privileged fusermount3 EACCES if a security module forbids the place.
fn apparmor_hint(why: &str) -> &'static str {
    match why.contains("mount failed: Permission denied") {
        true => "; AppArmor may allow mounts only in places such as your home, /mnt and /tmp",
        false => "",
    }
}

fn refusal(stderr: &[u8]) -> AttachError {
    AttachError::FusermountRefused(String::from_utf8_lossy(stderr).trim().to_owned())
}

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

#[cfg(test)]
mod tests {
    #[test]
    fn a_forbidden_place_names_apparmor() {
        let error = super::refusal(b"fusermount3: mount failed: Permission denied\n");
        assert!(error.to_string().contains("denied; AppArmor"));
    }
}
