//! The lookups that must not cost the kernel its entry: those that it repeats after ESTALE, and those in an
//! outage.
//!
//! An older kernel drops a cached entry, and the mounts below it, after each error but ENOMEM and EINTR.
//! A program that repeats the call gets EIO, because the directory's attributes have expired by then.

use crate::{
    requests::{
        adapter::shared::Adapter,
        answer::{Refuse, Request as Asked},
    },
    top,
};
use bytes::Bytes;
use dfs_client::{Dfs, Error, Naming};
use dfs_host::task;
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    id::InodeId,
    name::Name,
};
use fuser::{Errno, ReplyEntry};
use futures::future::OptionFuture;
use std::{fs, sync::LazyLock, time::Duration};
use tokio::time::sleep;

/// How long a found file waits for the caller's next request, while the master answers.
const PINNED_FOR: Duration = Duration::from_secs(8);

/// One of the kernel's two attempts at a change of names.
pub(in crate::requests::adapter) struct Attempt {
    asked: Asked,
    naming: Naming,
    pub(in crate::requests::adapter) is_last: bool,
}

impl Adapter {
    /// Turns a lookup in a removed directory into ENOENT, unless a stale entry may have led there. The
    /// kernel does not retry the lookup of a name that it is about to make.
    pub(super) fn refusal_in(&self, directory: InodeId) -> impl FnOnce(Error) -> Error + use<> {
        let is_current = directory != top::get() && self.invalidator.has_no_names();
        move |error| match error {
            Error::Refused(FsError::Stale(_)) if is_current => FsError::NotFound.into(),
            other => other,
        }
    }

    /// Begins a change of names. It must not get ESTALE if the kernel is already repeating it.
    pub(in crate::requests::adapter) fn attempt(&self, asked: Asked, naming: Naming) -> Attempt {
        Attempt {
            asked,
            is_last: self.answers.detours.end(&naming) || self.answers.retries.is_running(),
            naming,
        }
    }

    /// Runs a change of names, and has the kernel repeat it if it [stalls](crate::retries::detours).
    pub(in crate::requests::adapter) fn change_later<R: Refuse, T: Send + 'static>(
        &self,
        Attempt {
            asked,
            naming,
            is_last,
        }: Attempt,
        reply: R,
        change: impl Future<Output = Result<T, Error>> + Send + 'static,
        done: impl FnOnce(R, T) + Send + 'static,
    ) {
        let (dfs, detours) = (self.dfs.clone(), self.answers.detours.clone());
        let (change, invalidator) = (Box::pin(change), self.invalidator.clone());
        let work = async move {
            tokio::select! {
                biased;
                changed = change => return changed.map(Some),
                () = detours.begin(&dfs, &naming), if !is_last => {}
            }
            // A path of one name needs no request but that for its directory's rights.
            for (parent, _) in naming.names {
                invalidator.attributes(parent);
            }
            Ok(None)
        };
        self.answers
            .later(asked, reply, work, |reply, changed| match changed {
                Some(changed) => done(reply, changed),
                None => reply.refuse(Errno::ESTALE),
            });
    }

    pub(super) fn look_up_again(
        &self,
        asked: Asked,
        name: Name,
        detour: Option<impl Future<Output = ()> + Send + 'static>,
        reply: ReplyEntry,
    ) {
        let (dfs, replier, retries) = (
            self.dfs.clone(),
            self.replier.clone(),
            self.answers.retries.clone(),
        );
        let refusal = self.refusal_in(asked.inode);
        let work = async move {
            OptionFuture::from(detour).await;
            Ok((find(&dfs, asked.inode, &name).await.map_err(refusal)?, name))
        };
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

/// The oldest Linux that was seen to keep the entry after EIO.
const KEEPS_SINCE: [u32; 2] = [7, 3];

static RELEASE: LazyLock<String> =
    LazyLock::new(|| fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default());

/// The reply to a lookup that may revalidate a cached entry.
pub(super) struct Lookup(pub(super) ReplyEntry);

impl Refuse for Lookup {
    /// A lasting refusal, as in a lost volume, stays EIO. A program would repeat the call for ever after EINTR.
    fn refuse(self, errno: Errno) {
        self.0.error(errno);
    }

    fn give_up(self, errno: Errno) {
        self.0.error(harmless(errno, &RELEASE));
    }
}

fn harmless(errno: Errno, release: &str) -> Errno {
    let numbers = release.split(|next: char| !next.is_ascii_digit());
    let drops = numbers
        .map_while(|text| text.parse::<u32>().ok())
        .lt(KEEPS_SINCE);
    match drops && errno.code() == libc::EIO {
        true => Errno::EINTR,
        false => errno,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_kernel_gets_eintr_for_eio() {
        for (errno, release, sent) in [
            (Errno::EIO, "6.1.0-40-amd64\n", libc::EINTR),
            (Errno::EIO, "6.12.3", libc::EINTR),
            (Errno::ESTALE, "6.1.0", libc::ESTALE),
            (Errno::EIO, "7.3-rc1", libc::EIO),
            (Errno::EIO, "10.0.0", libc::EIO),
        ] {
            assert_eq!(harmless(errno, release).code(), sent, "{release}");
        }
    }
}
