//! The lookups of a call that the kernel repeats after ESTALE. Their results stay usable.

use super::outage::Lookup;
use crate::{adapter::shared::Adapter, answer::Request as Asked};
use bytes::Bytes;
use dfs_client::{Dfs, Error};
use dfs_host::task;
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    id::InodeId,
    name::Name,
};
use fuser::ReplyEntry;
use std::time::Duration;
use tokio::time::sleep;

/// How long a found file waits for the caller's next request, while the master answers.
const PINNED_FOR: Duration = Duration::from_secs(8);

impl Adapter {
    /// Turns a lookup in a removed directory into ENOENT, unless a stale entry may have led there. The
    /// kernel does not retry the lookup of a name that it is about to make.
    pub(super) fn refusal_in(&self, directory: InodeId) -> impl FnOnce(Error) -> Error + use<> {
        let is_current = directory != InodeId::ROOT && self.invalidator.has_no_names();
        move |error| match error {
            Error::Refused(FsError::Stale(_)) if is_current => FsError::NotFound.into(),
            other => other,
        }
    }

    pub(super) fn look_up_again(&self, asked: Asked, name: Name, reply: ReplyEntry) {
        let (dfs, replier, retries) = (
            self.dfs.clone(),
            self.replier.clone(),
            self.answers.retries.clone(),
        );
        let refusal = self.refusal_in(asked.inode);
        let work =
            async move { Ok((find(&dfs, asked.inode, &name).await.map_err(refusal)?, name)) };
        self.answers.later(
            asked,
            Lookup(reply),
            work,
            move |Lookup(reply), ((found, target), name)| {
                retries.note(found.as_ref(), target);
                replier.entry(reply, (asked.inode, &name), found);
            },
        );
    }
}

/// Returns the inode under a name, and its target if it is a symbolic link.
async fn find(
    dfs: &Dfs,
    parent: InodeId,
    name: &Name,
) -> Result<(Option<Attr>, Option<Bytes>), Error> {
    let mut removed = None;
    loop {
        let (attr, pin) = match dfs.lookup_pinned(parent, name).await {
            Err(Error::Refused(FsError::NotFound)) => return Ok((None, None)),
            found => found?,
        };
        if let Some((pin, dfs)) = pin.zip(Some(dfs.clone())) {
            task::spawn(async move {
                sleep(PINNED_FOR).await;
                while dfs.is_cut_off() {
                    sleep(PINNED_FOR).await;
                }
                drop(pin);
            });
        }
        if attr.kind != FileKind::Symlink || removed == Some(attr.inode) {
            return Ok((Some(attr), None));
        }
        match dfs.readlink(attr.inode).await {
            Err(Error::Refused(FsError::Stale(link))) => removed = Some(link),
            target => return Ok((Some(attr), Some(target?))),
        }
    }
}
