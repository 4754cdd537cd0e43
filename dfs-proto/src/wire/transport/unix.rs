//! Links over Unix sockets, which cost half the CPU time of TCP within one host.

use super::link::{self, Link};
use std::{
    fs, io,
    os::{
        fd::AsRawFd,
        unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};
use tokio::net::{UnixListener, UnixStream};

/// The longest path that fits into a socket address.
const PATH_BYTES_MAX: usize = 107;

/// A name of `path` that fits into a socket address, valid while the returned folder stays open.
fn shorten(path: &Path) -> io::Result<(PathBuf, Option<fs::File>)> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if path.as_os_str().len() > PATH_BYTES_MAX => {
            // The dot makes the call fail, and not block, if the parent is a pipe.
            let folder = fs::File::open(parent.join("."))?;
            let short = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
            Ok((short.join(name), Some(folder)))
        }
        _ => Ok((path.to_owned(), None)),
    }
}

/// A listening socket; its file is removed with it.
pub struct SocketFile {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
    /// The effective uid of this process.
    owner: u32,
}

impl SocketFile {
    /// Listens at `path` for processes of the same user and root. Replaces a stale socket left by a
    /// killed process. Fails with `AddrInUse` if the socket is live, or the file is not a socket.
    pub async fn bind(path: &Path) -> io::Result<SocketFile> {
        let (short, _folder) = shorten(path)?;
        let owner = UnixStream::pair()?.0.peer_cred()?.uid();
        if let Ok(there) = fs::symlink_metadata(path) {
            let stale = there.file_type().is_socket()
                && UnixStream::connect(&short)
                    .await
                    .is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused);
            if !stale {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(&short)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        let inode = fs::symlink_metadata(path)?.ino();
        let path = path.to_owned();
        Ok(SocketFile {
            listener,
            path,
            inode,
            owner,
        })
    }

    /// The next connection of the same user or root, as a link.
    pub(super) async fn accept(&self) -> io::Result<Link> {
        link(self.accept_stream().await?, &self.label())
    }

    /// The next connection of the same user or root. The file's mode is not enough: the socket
    /// accepts connections before the mode is set.
    pub async fn accept_stream(&self) -> io::Result<UnixStream> {
        loop {
            let (stream, _) = self.listener.accept().await?;
            let uid = stream.peer_cred()?.uid();
            if uid == self.owner || uid == 0 {
                return Ok(stream);
            }
            tracing::debug!(uid, "rejected another user at {}", self.label());
        }
    }

    fn label(&self) -> String {
        format!("unix:{}", self.path.display())
    }
}

impl Drop for SocketFile {
    /// Removes the file, unless a successor has replaced it.
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|there| there.ino() == self.inode) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Connects to the socket at `path`.
pub(crate) async fn connect(path: &Path) -> io::Result<Link> {
    let stream = connect_stream(path).await?;
    link(stream, &format!("unix:{}", path.display()))
}

fn link(stream: UnixStream, peer: &str) -> io::Result<Link> {
    let stream = link::adopt(stream, |stream| UnixStream::from_std(stream.into_std()?))?;
    Ok(Link::unix(stream, peer))
}

/// Connects to the socket at `path`, which may be longer than a socket address.
pub async fn connect_stream(path: &Path) -> io::Result<UnixStream> {
    let (short, _folder) = shorten(path)?;
    UnixStream::connect(short).await
}
