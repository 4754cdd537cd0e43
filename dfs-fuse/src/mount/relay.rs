//! Relays the queries, undo and forget of `dfs` to the master for local users, which cannot read a key.
//!
//! The mount lends its access to the master, so it answers only about files that the user may open.

mod calls;

use crate::{ids, mount::report::listen};
use calls::{Calls, Peer};
use dfs_client::Dfs;
use dfs_host::disk::{peer_groups, receive_file};
use dfs_proto::{
    error::FsError,
    mount::relay_names,
    wire::{Address, Forwarder, Link, PROTOCOL_VERSION, Pool, PoolSettings, channel},
};
use futures::StreamExt;
use std::{collections::HashMap, io, path::PathBuf, sync::Arc, time::Duration};
use tarpc::server::Channel;
use tokio::{
    io::{AsyncWriteExt, Interest},
    net::UnixStream,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinSet, spawn_blocking},
    time::{sleep, timeout},
};

/// Maximum concurrent links of one user.
const USER_LINKS_MAX: usize = 16;
/// Maximum concurrent links of all users.
const LINKS_MAX: usize = 128;
/// The lifetime of a link, and thus of the permissions that it has checked.
const LINK_AGE_MAX: Duration = Duration::from_secs(600);
/// Bounds the delay if an identity appears just before the wait for it.
const IDENTITY_POLL: Duration = Duration::from_secs(10);
/// The pause after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// The mount that relays.
struct Relay {
    dfs: Dfs,
    /// The device number, as the mount table shows it.
    device: String,
    point: PathBuf,
}

/// Relays requests until the future is dropped.
pub(super) async fn serve(device: String, point: PathBuf, dfs: Dfs) {
    // The mount lends its access to the master's socket, or its identity, which may come later.
    let first = dfs.settings().master.first().map(|text| text.parse());
    let has_socket = matches!(first, Some(Ok(Address::Unix(_))));
    while !has_socket && !ids::are_mapped() && dfs.keyring().principal().is_none() {
        let _ = timeout(IDENTITY_POLL, dfs.keyring().changed()).await;
    }
    let prefix = relay_names(&device, PROTOCOL_VERSION.into());
    let listener = match listen(&format!("{prefix}{}", std::process::id())) {
        Ok(listener) => listener,
        Err(error) => return tracing::warn!("cannot open the relay socket for `dfs`: {error}"),
    };
    let relay = Arc::new(Relay { dfs, device, point });
    let mut shares: HashMap<u32, Arc<Semaphore>> = HashMap::new();
    let mut links = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        let accepted = accepted.and_then(|(stream, _)| Ok((stream.peer_cred()?.uid(), stream)));
        let Ok((uid, stream)) = accepted else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        while links.try_join_next().is_some() {}
        shares.retain(|_, share| share.available_permits() < USER_LINKS_MAX);
        let unused = || Arc::new(Semaphore::new(USER_LINKS_MAX));
        let share = shares.entry(uid).or_insert_with(unused).clone();
        if let Ok(permit) = share.try_acquire_owned()
            && links.len() < LINKS_MAX
        {
            let link = serve_link(relay.clone(), stream, Arc::new(permit));
            let link = timeout(LINK_AGE_MAX, link);
            links.spawn(async move {
                if let Ok(Err(error)) = link.await {
                    tracing::debug!(uid, "no requests relayed: {error}");
                }
            });
        }
    }
}

/// Identifies the peer by /proc, or else by a descriptor that it sends on request.
async fn identify(
    relay: Arc<Relay>,
    stream: &mut UnixStream,
    permit: Arc<OwnedSemaphorePermit>,
) -> io::Result<Peer> {
    let (peer, mount) = (stream.peer_cred()?, relay.clone());
    let seen = spawn_blocking(move || Peer::of(peer, &mount.device, &mount.point)).await??;
    stream.write_u8(seen.is_none().into()).await?;
    if let Some(user) = seen {
        return Ok(user);
    }
    let groups = peer_groups(&*stream)?;
    let root = stream.async_io(Interest::READABLE, || receive_file(&*stream));
    let root = root.await?.ok_or(io::ErrorKind::InvalidData)?;
    // Another file system's descriptor can block the thread, which then counts as a link.
    let check = move || {
        let user = Peer::holding(peer, groups, root, &relay.device);
        drop(permit);
        user
    };
    spawn_blocking(check).await?
}

/// Answers one user's requests, one at a time.
async fn serve_link(
    relay: Arc<Relay>,
    mut stream: UnixStream,
    permit: Arc<OwnedSemaphorePermit>,
) -> io::Result<()> {
    let peer = identify(relay.clone(), &mut stream, permit.clone()).await?;
    let link = Link::other(stream, &format!("user {}", peer.user.uid));
    let pool: Pool<Forwarder> = Pool::new(PoolSettings {
        keyring: relay.dfs.keyring().clone(),
        ..PoolSettings::default()
    });
    let master = async {
        pool.control(&relay.dfs.masters().target().await?.addresses)
            .await
    }
    .await;
    let master = master.map_err(|why| FsError::Unavailable(why.to_string()));
    let calls = Arc::new(Calls::new(relay.dfs.clone(), master, peer));
    let service = tarpc::server::serve(move |context, request| async move {
        calls.answer(context, request).await
    });
    let requests = channel(link).execute(service);
    requests.for_each(|request| request).await;
    Ok(())
}
