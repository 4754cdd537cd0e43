//! Gives paths and symbolic links the meaning that they have on their mount.

use crate::{
    failure::Failure,
    mounts::Mount,
    place::Place,
    text::{printable, shell_word},
};
use dfs_proto::{attr::Attr, error::FsError};
use std::{
    io::ErrorKind,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
    thread,
    time::Duration,
};
use tokio::{sync::oneshot, time::timeout};

/// Fails if a mount shows another directory than the one `found` at its path. A removed one is no other.
pub(super) async fn compare_top(
    mount: &Mount,
    found: Result<Attr, Failure>,
    patience: Duration,
) -> Result<(), Failure> {
    let found = match found {
        Err(Failure::Refused {
            source: FsError::NotFound | FsError::NotDirectory,
            ..
        }) => None,
        found => Some(found?.inode.0),
    };
    let (point, (sender, receiver)) = (mount.point.clone(), oneshot::channel());
    // A frozen mount blocks this thread until the process ends.
    thread::spawn(move || _ = sender.send(point.metadata()));
    let (point, remedy) = (shell_word(&mount.point), "use --master and the whole path");
    match timeout(patience, receiver).await {
        Ok(Ok(Ok(shown))) if shown.nlink() == 0 || found == Some(shown.ino()) => Ok(()),
        Ok(Ok(Err(error))) if error.kind() == ErrorKind::StaleNetworkFileHandle => Ok(()),
        Ok(Ok(Ok(_))) => Err(Failure::Declined(format!(
            "the directory of {point} has moved from {}: move it back, mount its new path, or {remedy}",
            shell_word(mount.top())
        ))),
        _ => Err(Failure::SilentMount(format!(
            "{point} does not answer (see `dfs mounts`): {remedy}"
        ))),
    }
}

/// Explains a name that is missing because the master resolves only present paths.
pub(super) fn explain_past(place: &Place, failure: Failure) -> Failure {
    match &failure {
        Failure::Refused {
            what,
            source: FsError::NotFound,
        } if let Some(snapdir) = place.snapdir() => {
            let snapdir = snapdir.display();
            Failure::Declined(format!(
                "{what}: this command covers only present files, and not {snapdir}"
            ))
        }
        _ => failure,
    }
}

/// Replaces the link named by the first `end` bytes of the path with its target.
pub(super) fn joined(place: &Place, end: usize, target: &[u8]) -> Result<Vec<u8>, Failure> {
    let (link, rest) = place.path.split_at(end);
    let top = place.mount().map(|mount| mount.top());
    let top = top.filter(|top| top.parent().is_some()).unwrap_or_default();
    let inside = || {
        let from = match target {
            [b'/', ..] => below(target, place.mounted.as_ref()?)?.to_vec(),
            _ => [below(link, &top)?, b"/../", target].concat(),
        };
        let inside = normal(&[&from, rest].concat())?;
        normal(&[top.as_os_str().as_bytes(), &inside].concat())
    };
    inside().ok_or_else(|| Failure::LeadsOut {
        link: printable(link),
        target: printable(target),
    })
}

/// Strips the mount point from an absolute path, leaving a leading `/`.
fn below<'a>(path: &'a [u8], point: &Path) -> Option<&'a [u8]> {
    let rest = path.strip_prefix(point.as_os_str().as_bytes())?;
    match rest {
        [] => Some(b"/"),
        [b'/', ..] => Some(rest),
        _ => None,
    }
}

/// Removes `.`, `..` and empty components. Returns `None` if the path escapes its root.
fn normal(path: &[u8]) -> Option<Vec<u8>> {
    let mut names: Vec<&[u8]> = Vec::new();
    for name in path.split(|b| *b == b'/') {
        match name {
            b"" | b"." => {}
            b".." => {
                names.pop()?;
            }
            name => names.push(name),
        }
    }
    Some([b"/", names.join(&b'/').as_slice()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalized() {
        assert_eq!(normal(b"/a/./b/../c//d").as_deref(), Some(&b"/a/c/d"[..]));
        assert_eq!(normal(b"/").as_deref(), Some(&b"/"[..]));
        assert_eq!(normal(b"/a/../.."), None);
    }

    #[test]
    fn links_into_the_mount_stay_in_it() {
        let point = Path::new("/mnt/dfs");
        assert_eq!(below(b"/mnt/dfs/a", point), Some(&b"/a"[..]));
        assert_eq!(below(b"/mnt/dfs", point), Some(&b"/"[..]));
        assert_eq!(below(b"/mnt/dfsx", point), None);
    }
}
