//! Connects to a mount's process, which relays requests for users without a key.

use super::ask::sockets;
use dfs_host::disk::send_file;
use dfs_proto::{
    attr::Attr,
    error::FsError,
    mount::{TRANSLATES_IDS, relay_names},
    service::AdminClient,
    wire::{Client, Link, PROTOCOL_VERSION, within},
};
use std::{fs::File, os::unix::fs::OpenOptionsExt, path::Path, time::Duration};
use tarpc::client::RpcError;
use tokio::{
    io::AsyncReadExt,
    net::UnixStream,
    time::{Instant, sleep, timeout_at},
};

/// The pause before a mount without a master is asked again.
const RETRY: Duration = Duration::from_millis(100);

/// The answer of a mount about its root.
pub(crate) enum Root {
    /// The mount's relay, the root's attributes, and whether the mount maps ids or squashes this user.
    Found(AdminClient, Box<Attr>, bool),
    /// The mount has no relay, or refuses this user.
    NotRelayed,
    /// The mount is frozen, or reaches no master.
    Unanswered,
}

/// Asks the mount on `point` for its root, which may be any directory of the file system.
pub(crate) async fn root(point: &Path, patience: Duration) -> Root {
    let until = Instant::now() + patience;
    while Instant::now() < until {
        let mount = match timeout_at(until, relay(point)).await {
            Ok(Some(mount)) => mount,
            Ok(None) => return Root::NotRelayed,
            Err(_) => break,
        };
        let left = until.duration_since(Instant::now());
        match mount.find(within(left), "/".into()).await {
            Ok(Ok(root)) => match mount.find(within(left), TRANSLATES_IDS.into()).await {
                Ok(Err(FsError::Unavailable(_))) | Err(_) => sleep(RETRY).await,
                Ok(found) => return Root::Found(mount, root.into(), found.is_ok()),
            },
            Ok(Err(FsError::Unavailable(_))) | Err(RpcError::DeadlineExceeded) => {
                sleep(RETRY).await
            }
            _ => return Root::NotRelayed,
        }
    }
    Root::Unanswered
}

/// Connects to the relay of the mount on `point`. A mount of an open TCP port has none, and a frozen one never answers.
pub(crate) async fn relay(point: &Path) -> Option<AdminClient> {
    let mount = dfs_host::procfs::mounts::at(point).ok()??;
    for name in sockets(&relay_names(&mount.device, PROTOCOL_VERSION.into())) {
        // Any process can bind any abstract socket name.
        if let Ok(mut stream) = UnixStream::connect(format!("\0{name}")).await
            && let Ok(peer) = stream.peer_cred()
            && (peer.uid() == 0 || Some(peer.uid()) == mount.user)
            && prove(&mut stream, point).await.is_ok()
        {
            let link = Link::other(stream, &point.to_string_lossy());
            return Some(AdminClient::over(link));
        }
    }
    None
}

/// Sends a descriptor of the mount's root, but only on request: in the socket of a frozen mount,
/// the descriptor would keep that mount busy.
async fn prove(stream: &mut UnixStream, point: &Path) -> std::io::Result<()> {
    if stream.read_u8().await? == 0 {
        return Ok(());
    }
    let mut options = File::options();
    let root = options.read(true).custom_flags(libc::O_PATH).open(point)?;
    send_file(&*stream, &root)
}
