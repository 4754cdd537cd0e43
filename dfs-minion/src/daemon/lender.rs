//! Serves the socket at which clients on this machine borrow block files.
//!
//! The socket admits only this daemon's user and root, which can open the files anyway (T4).

use crate::store::Store;
use dfs_host::loan;
use dfs_proto::wire::SocketFile;
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    net::UnixStream,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Maximum requests in progress. The minion hangs up on further ones.
const REQUESTS_MAX: usize = 16;
/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Lends block files beside the socket of the RPC service, until `stop`.
pub(super) async fn serve(store: Arc<Store>, rpc_socket: PathBuf, stop: CancellationToken) {
    let path = loan::socket_beside(&rpc_socket);
    let accepting = async {
        let socket = SocketFile::bind(&path).await?;
        let mut requests = JoinSet::new();
        loop {
            let stream = match socket.accept_stream().await {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::warn!("{}: accept failed: {error}; retrying", path.display());
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            while requests.try_join_next().is_some() {}
            if requests.len() < REQUESTS_MAX {
                requests.spawn(timeout(
                    loan::EXCHANGE_MAX,
                    lend(Arc::clone(&store), stream),
                ));
            }
        }
    };
    let ended: Option<io::Result<()>> = stop.run_until_cancelled(accepting).await;
    if let Some(Err(error)) = ended {
        tracing::info!(
            "{}: {error}; local clients read through the minion",
            path.display()
        );
    }
}

async fn lend(store: Arc<Store>, mut stream: UnixStream) -> io::Result<()> {
    let (filesystem, block) = loan::read_request(&mut stream).await?;
    match store.lend(filesystem, block).await {
        Some(loan) => loan.send(&mut stream).await,
        None => Ok(()),
    }
}
