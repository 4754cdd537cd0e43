//! Gives paths, symbolic links and a squashed root the meaning that they have on their mount.
//!
//! The master does not learn the user of a request about the present, so it protects only root's files.

use super::{Admin, PAGE_TIMEOUT, this_user};
use crate::shared::{
    failure::{Failure, machine},
    keyring::keyring,
    mounts::Mount,
    place::Place,
    text::{printable, shell_word},
};
use dfs_client::{Dfs, Error, Settings};
use dfs_host::{clock::SystemClock, procfs};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    error::FsError,
    service::User,
};
use std::{
    io::ErrorKind,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
    slice,
    sync::Arc,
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

impl Admin {
    /// The settings of a session with the masters that this connection has reached.
    pub(crate) fn session_settings(&self, purpose: &str) -> Settings {
        let addresses = self.masters.addresses.iter();
        let others = addresses.filter(|one| **one != self.address);
        let all = [&self.address].into_iter().chain(others);
        Settings {
            master: all.map(ToString::to_string).collect(),
            host: procfs::host_name().unwrap_or_default(),
            purpose: purpose.to_owned(),
            ..Settings::default()
        }
    }

    /// Fails if the caller is a squashed root that may not read the file or list the directory at `path`.
    pub(crate) async fn check_readable(&self, path: &[u8], attr: &Attr) -> Result<(), Failure> {
        let wanted = match attr.kind {
            FileKind::Directory => User::READ | User::SEARCH,
            _ => User::READ,
        };
        self.check_squashed(path, wanted, slice::from_ref(attr))
            .await
    }

    /// Fails if the caller is a squashed root that may not search the directories of `path`, up to its first link.
    pub(super) async fn check_searchable(&self, path: &[u8]) -> Result<(), Failure> {
        if !self.may_be_squashed() {
            return Ok(());
        }
        let mut above = Vec::new();
        for name in (1..path.len()).filter(|at| path[at - 1] == b'/' && path[*at] != b'/') {
            match self.find_exact(&path[..name]).await {
                Ok(attr) if attr.kind == FileKind::Directory => above.push(attr),
                Ok(_) | Err(Failure::Refused { .. }) => break,
                Err(other) => return Err(other),
            }
        }
        self.check_squashed(path, User::SEARCH, &above).await
    }

    /// A relay makes these checks itself.
    fn may_be_squashed(&self) -> bool {
        self.relayed.is_none() && this_user().uid == 0 && !super::is_administrator()
    }

    async fn check_squashed(&self, path: &[u8], wanted: u16, all: &[Attr]) -> Result<(), Failure> {
        let mut user = this_user();
        user.squash();
        let may = |attr: &Attr, acl: &[u8]| user.may(wanted, (attr.uid, attr.gid, attr.mode), acl);
        if !self.may_be_squashed() || all.iter().all(|attr| !attr.acls.access && may(attr, &[])) {
            return Ok(());
        }
        // Only a session learns whether root is squashed, and can read an ACL.
        let (settings, clock) = (self.session_settings("dfs"), Arc::new(SystemClock));
        let may_all = async {
            let dfs = Box::pin(Dfs::connect_as(settings, clock, keyring().clone())).await?;
            let mut may_all = Ok(true);
            for attr in all.iter().filter(|_| dfs.squashes_root()) {
                let acl = dfs.acl(attr.inode, AclKind::Access).await;
                may_all = acl.map(|acl| may(attr, &acl.map(|acl| acl.bytes).unwrap_or_default()));
                if may_all != Ok(true) {
                    break;
                }
            }
            // The session has made no change.
            let _ = Box::pin(dfs.shutdown(PAGE_TIMEOUT)).await;
            may_all
        };
        let source = match may_all.await {
            Ok(true) => return Ok(()),
            Ok(false) => FsError::Denied("this identity squashes root".to_owned()),
            Err(Error::Refused(source)) => source,
            Err(error) => return Err(machine("check permissions")(error.into())),
        };
        let what = printable(path);
        Err(Failure::Refused { what, source })
    }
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
