//! Reads a whole tree at the end of a run.

use crate::{client::read, world::Place};
use bytes::Bytes;
use dfs_client::{Dfs, Error, OpenHow};
use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
};

/// The path of the folders with work that was set aside.
pub(crate) const CONFLICTS: &str = "/dfs-conflicts";

/// One name, with its inode's attributes and content.
pub(crate) struct Found {
    pub(crate) parent: InodeId,
    pub(crate) name: String,
    pub(crate) path: String,
    pub(crate) attr: Attr,
    pub(crate) bytes: Bytes,
}

impl Found {
    /// Whether it was set aside.
    pub(crate) fn is_aside(&self) -> bool {
        self.path.starts_with(CONFLICTS)
    }

    /// Whether it is in a folder `HOST-UID` or `HOST-UID.N` of this client.
    pub(crate) fn is_with(&self, client: usize) -> bool {
        let folder = format!("{CONFLICTS}/{}-0", Place::Client(client).name());
        self.path
            .strip_prefix(&folder)
            .is_some_and(|rest| rest.starts_with(['/', '.']))
    }
}

/// Returns everything below the directory `top`, whose path is `path`.
pub(crate) async fn survey(dfs: &Dfs, top: InodeId, path: &str) -> Result<Vec<Found>, Error> {
    let mut all = names(dfs, top, path).await?;
    for one in all
        .iter_mut()
        .filter(|one| one.attr.kind != FileKind::Directory)
    {
        let file = dfs.open(one.attr.inode, OpenHow::default()).await?.file;
        one.bytes = read(&file, 0, usize::try_from(one.attr.size).expect("is small")).await?;
    }
    Ok(all)
}

/// Like [`survey`], without the contents.
pub(crate) async fn names(dfs: &Dfs, top: InodeId, path: &str) -> Result<Vec<Found>, Error> {
    let (mut all, mut pages) = (Vec::new(), vec![(top, path.to_owned(), 0)]);
    while let Some((parent, above, after)) = pages.pop() {
        let listing = dfs.readdir(parent, after, 1000, true).await?;
        let last = listing.entries.last().filter(|_| !listing.complete);
        pages.extend(last.map(|last| (parent, above.clone(), last.cookie)));
        for entry in &listing.entries {
            let (name, attr) = (entry.name.to_string(), dfs.getattr(entry.inode).await?);
            let (path, bytes) = (format!("{above}/{name}"), Bytes::new());
            if attr.kind == FileKind::Directory {
                pages.push((attr.inode, path.clone(), 0));
            }
            all.push(Found {
                parent,
                name,
                path,
                attr,
                bytes,
            });
        }
    }
    Ok(all)
}
