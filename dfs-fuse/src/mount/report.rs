//! Reports the mount's pending requests and waits to `dfs mounts`, and its end to `dfs umount`. Both
//! use local sockets, because the mount point may hang.

use crate::requests::answer::Answers;
use dfs_client::{Dfs, Wait};
use dfs_host::monitor::Operation;
use dfs_proto::mount::{MountReport, Pending, outcome_name, socket_name};
use std::{
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener as Listener},
    },
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};

/// Maximum requests and waits in a report. The oldest are listed, since they explain a stall.
const LISTED_MAX: usize = 32;

/// Timeout for a client that does not read its report.
const READ_MAX: Duration = Duration::from_secs(1);

/// Serves reports until the future is dropped.
pub(super) async fn serve(device: String, dfs: Dfs, answers: Answers) {
    let listener = match listen(&socket_name(&device, std::process::id())) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!("cannot open the report socket for `dfs mounts`: {error}");
            return;
        }
    };
    loop {
        let asked = match listener.accept().await {
            Ok((stream, _)) => timeout(READ_MAX, send_report(stream, &dfs, &answers)).await,
            Err(error) => {
                tracing::debug!("accept on the report socket failed: {error}");
                sleep(READ_MAX).await;
                continue;
            }
        };
        if let Ok(Err(error)) = asked {
            tracing::debug!("cannot send the mount report: {error}");
        }
    }
}

/// Binds an abstract socket name.
pub(super) fn listen(name: &str) -> io::Result<UnixListener> {
    let address = SocketAddr::from_abstract_name(name)?;
    let listener = Listener::bind_addr(&address)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Opens the socket on which callers wait for [`send_outcome`].
pub(super) fn listen_for_outcome(device: &str) -> Option<UnixListener> {
    let listener = listen(&outcome_name(device, std::process::id()));
    let logged =
        |error: &io::Error| tracing::warn!("cannot open the socket for `dfs umount`: {error}");
    listener.inspect_err(logged).ok()
}

/// Sends the error with which the mount ends to the callers that are waiting.
pub(super) async fn send_outcome(listener: UnixListener, error: &str) -> io::Result<()> {
    let listener = listener.into_std()?;
    while let Ok((stream, _)) = listener.accept() {
        stream.set_nonblocking(true)?;
        let mut stream = UnixStream::from_std(stream)?;
        if is_trusted(&stream)? {
            // The caller may have timed out.
            let _ = timeout(READ_MAX, stream.write_all(error.as_bytes())).await;
        }
    }
    Ok(())
}

/// Reports reveal file activity, so only root and the mounting user get them.
fn is_trusted(stream: &UnixStream) -> io::Result<bool> {
    let peer = stream.peer_cred()?.uid();
    Ok(peer == 0 || peer == nix::unistd::geteuid().as_raw())
}

async fn send_report(mut stream: UnixStream, dfs: &Dfs, answers: &Answers) -> io::Result<()> {
    if !is_trusted(&stream)? {
        return Ok(());
    }
    let report = serde_json::to_vec(&report(dfs, answers))?;
    stream.write_all(&report).await?;
    stream.shutdown().await
}

fn report(dfs: &Dfs, answers: &Answers) -> MountReport {
    let requests = answers.board.read(LISTED_MAX).into_iter();
    let requests = requests.map(|(age, request)| Pending {
        what: request.verb.name().to_owned(),
        inode: Some(request.inode.0),
        seconds: age.as_secs_f64(),
    });
    let waits = dfs.waits(LISTED_MAX).into_iter();
    let waits = waits.map(|(age, wait)| Pending {
        what: wait.to_string(),
        inode: match wait {
            Wait::File { inode, .. } => Some(inode.0),
            _ => None,
        },
        seconds: age.as_secs_f64(),
    });
    MountReport {
        pid: std::process::id(),
        version: dfs_host::version::get().to_owned(),
        metrics: answers.metrics.url.get().cloned(),
        requests: requests.collect(),
        requests_total: answers.board.len() as u64,
        waits: waits.collect(),
        disk_cache: dfs.disk_cache(),
        lineage: answers.metrics.lineage.get().cloned().unwrap_or_default(),
    }
}
