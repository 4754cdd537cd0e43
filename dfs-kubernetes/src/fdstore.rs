//! Holds a mount's connection, journal and abort file while its supervisor is replaced (K5).

use crate::error::Error;
use dfs_host::fdstore::{receive, send};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    net::UnixListener,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

/// How long programs wait for a supervisor before they get ENOTCONN.
const PATIENCE: Duration = Duration::from_secs(300);

/// The socket for the node's read-only mount.
pub(crate) fn of_read_only(socket: &Path) -> PathBuf {
    socket.with_extension("ro")
}

fn listen(socket: &Path) -> Result<UnixListener, Error> {
    let _ = fs::remove_file(socket);
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Opens the file that a pod locks during a handover, so that the store does not end meanwhile (K5).
pub(crate) fn handover_lock(socket: &Path) -> Result<File, Error> {
    Ok(File::create(socket.with_extension("lock"))?)
}

pub(crate) async fn run(socket: &Path, stop: impl Future) -> Result<(), Error> {
    let lock = handover_lock(socket)?;
    let stopped = async {
        stop.await;
        spawn_blocking(move || lock.lock().map(|()| lock)).await
    };
    let _lock = tokio::select! {
        failed = serve(listen(&of_read_only(socket))?) => return failed,
        failed = serve(listen(socket)?) => return failed,
        locked = stopped => locked??,
    };
    Ok(())
}

/// Serves one link at a time, so that two supervisors never have the files.
async fn serve(listener: UnixListener) -> Result<(), Error> {
    let (mut files, mut since) = (Vec::<File>::new(), Instant::now());
    loop {
        let Ok(accepted) = timeout_at(since + PATIENCE, listener.accept()).await else {
            if let [_, _, abort] = &mut std::mem::take(&mut files)[..] {
                tracing::error!(
                    "no node pod for {PATIENCE:?}: this node's volumes fail until their containers restart"
                );
                // Closing the device has the same effect, unless a killed process is stuck.
                let _ = abort.write_all(b"1");
            }
            since = Instant::now();
            continue;
        };
        let link = accepted?.0.into_std()?;
        link.set_nonblocking(false)?;
        (files, since) = spawn_blocking(move || {
            // A check of readiness sends nothing, and prolongs nothing.
            let (is_greeted, mut has_put) = (send(&link, &files).is_ok(), false);
            while is_greeted && let Ok(put) = receive(&link) {
                (files, has_put) = (put, true);
            }
            (files, if has_put { Instant::now() } else { since })
        })
        .await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[tokio::test(start_paused = true)]
    async fn the_files_outlast_their_supervisor_by_five_minutes() {
        let folder = tempfile::tempdir().unwrap();
        let (socket, abort) = (folder.path().join("socket"), folder.path().join("abort"));
        tokio::spawn(serve(UnixListener::bind(&socket).unwrap()));
        let visit = async |put: Vec<File>| {
            let link = UnixStream::connect(&socket).unwrap();
            let exchange = move || {
                let held = receive(&link).unwrap().len();
                assert!(put.is_empty() || send(&link, &put).is_ok());
                held
            };
            spawn_blocking(exchange).await.unwrap()
        };
        assert_eq!(
            visit((0..3).map(|_| File::create(&abort).unwrap()).collect()).await,
            0
        );
        for (held, written) in [(3, ""), (0, "1")] {
            tokio::time::sleep(PATIENCE * 3 / 4).await;
            assert_eq!(visit(Vec::new()).await, held);
            assert_eq!(fs::read_to_string(&abort).unwrap(), written);
        }
    }
}
