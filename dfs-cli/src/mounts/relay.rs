//! Connects to a mount's process, which relays read-only admin requests for users without a key.

use super::{all, ask::sockets};
use dfs_proto::{
    mount::relay_names,
    service::AdminClient,
    wire::{Client, Link, PROTOCOL_VERSION},
};
use std::path::Path;
use tokio::net::UnixStream;

/// Connects to the relay of the mount on `point`. Only a mount with an identity has one.
pub(crate) async fn relay(point: &Path) -> Option<AdminClient> {
    let mount = all().ok()?.into_iter().rfind(|one| one.point == point)?;
    for name in sockets(&relay_names(&mount.device, PROTOCOL_VERSION.into())) {
        // Any process can bind any abstract socket name.
        if let Ok(stream) = UnixStream::connect(format!("\0{name}")).await
            && let Ok(peer) = stream.peer_cred()
            && (peer.uid() == 0 || Some(peer.uid()) == mount.user)
        {
            let link = Link::other(stream, &point.to_string_lossy());
            return Some(AdminClient::over(link));
        }
    }
    None
}
