//! The messages between a supervisor and its children, with open files attached.
//!
//! The two ends may be different releases, so the messages are JSON: add fields with defaults, and
//! rename nothing.

use dfs_host::{
    disk::{receive_file, send_file},
    settings::Pinned,
};
use dfs_proto::mount::Lineage;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    ffi::OsString,
    fs::File,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixDatagram,
    },
    path::Path,
    time::Duration,
};

/// Set for a process whose standard input is a channel with its first message.
pub(super) const ROLE: &str = "DFS_MOUNT_ROLE";
/// The values of [`ROLE`].
pub(super) const SERVE: &str = "serve";
pub(super) const NUDGE: &str = "nudge";
pub(super) const VISIT: &str = "visit";
pub(super) const SUPERVISE: &str = "supervise";

const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Maximum wait for the rest of a message, and for room to send one.
const TRANSFER_MAX: Duration = Duration::from_secs(10);

/// The number of lost files that reports name.
pub(super) const LOST_MAX: usize = 32;

/// A mount point. Its three files are the FUSE device, the journal and the abort file; /dev/null
/// stands for a missing one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) dir: OsString,
    /// The device number, as the mount table shows it.
    pub(super) device: String,
}

impl Point {
    pub(super) fn dir(&self) -> &Path {
        Path::new(&self.dir)
    }
}

/// The task of a new child.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Task {
    /// Mount, in place of this dead mount if there is one.
    Mount(Option<Point>),
    /// Continue the mount whose files are attached. With `checks`, say so first, and await [`Order::Go`].
    Succeed {
        point: Point,
        predecessor: Option<i32>,
        checks: bool,
    },
}

/// A child's first message.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) task: Task,
    pub(super) settings: Pinned,
    pub(super) lineage: Lineage,
}

/// A later message to a child.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    HandOver,
    /// The predecessor has ended.
    Go,
}

/// The state that a successor has found.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Resumption {
    pub(super) open_files: u64,
    pub(super) locks: u64,
    pub(super) lost_files: u64,
    pub(super) lost_inodes: Vec<u64>,
}

impl Resumption {
    pub(super) fn add_to(&self, lineage: &mut Lineage) {
        lineage.lost_files += self.lost_files;
        lineage.lost_inodes.splice(..0, self.lost_inodes.clone());
        lineage.lost_inodes.truncate(LOST_MAX);
    }
}

/// A message from a child.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChildMessage {
    /// The boot may continue without the mount.
    Ready,
    /// A line for `systemctl status`.
    Status(String),
    /// The point's files are attached.
    Mounted(Point),
    Serving(Resumption),
    /// The mount is ending, and needs no successor.
    Stopping,
    /// A successor of this version could continue with these settings.
    Checked(String, Pinned),
    /// The reason against a handover.
    Refused(String),
    /// The predecessor is exiting. Programs have waited since this monotonic time.
    HandedOver(Duration),
}

/// One end of a connection that preserves the borders of messages.
#[derive(Debug)]
pub(super) struct Channel(UnixDatagram);

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Channel {
    /// Returns one end, and the other one for a new process.
    pub(super) fn pair() -> io::Result<(Channel, OwnedFd)> {
        let (ours, theirs) = socketpair(
            AddressFamily::Unix,
            SockType::SeqPacket,
            None,
            SockFlag::SOCK_CLOEXEC,
        )?;
        Ok((Channel::over(ours)?, theirs))
    }

    pub(super) fn over(socket: impl Into<OwnedFd>) -> io::Result<Channel> {
        let socket = UnixDatagram::from(socket.into());
        socket.set_read_timeout(Some(TRANSFER_MAX))?;
        socket.set_write_timeout(Some(TRANSFER_MAX))?;
        Ok(Channel(socket))
    }

    pub(super) fn send(&self, message: &impl Serialize, files: &[impl AsFd]) -> io::Result<()> {
        self.0.send(&serde_json::to_vec(&(message, files.len()))?)?;
        files
            .iter()
            .try_for_each(|file| send_file(&self.0, &file.as_fd().try_clone_to_owned()?.into()))
    }

    /// Sends a message without files. The end of the peer is noticed at the next receive.
    pub(super) fn say(&self, message: &impl Serialize) {
        let _ = self.send(message, &[] as &[File]);
    }

    /// Receives a message that has begun to arrive. Fails once the peer has ended.
    pub(super) fn receive<T: DeserializeOwned>(&self) -> io::Result<(T, Vec<File>)> {
        let mut bytes = vec![0; MESSAGE_BYTES_MAX];
        let length = match self.0.recv(&mut bytes) {
            // The kernel reports a reset before the peer's last messages.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                self.0.recv(&mut bytes)?
            }
            length => length?,
        };
        let (message, count): (T, u8) = serde_json::from_slice(&bytes[..length])?;
        let file = |_| receive_file(&self.0)?.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof));
        Ok((message, (0..count).map(file).collect::<io::Result<_>>()?))
    }

    /// Waits for a message or for the peer's end. Cancel-safe.
    pub(super) async fn readable(&self) -> io::Result<()> {
        let socket = self.0.try_clone()?;
        let wait = move || {
            while poll(
                &mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)],
                PollTimeout::NONE,
            ) == Err(Errno::EINTR)
            {}
        };
        Ok(tokio::task::spawn_blocking(wait).await?)
    }

    /// Waits for the next order. Cancel-safe.
    pub(super) async fn next(&self) -> io::Result<Order> {
        self.readable().await?;
        Ok(self.receive()?.0)
    }
}
