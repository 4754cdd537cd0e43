//! Spares the pages of unchanged open files when a new leader recalls everything.
//!
//! A mapped model would otherwise be fetched again after each failover.

use crate::file::{core::Core, table::Table};
use dfs_proto::{
    id::InodeId,
    session::{Recall, acquire::REVALIDATED_MAX},
};
use std::collections::HashMap;

/// Returns a recall for each held file. It omits the content if the leader has leased that again.
pub(super) async fn recalls_of_all(core: &Core, table: &Table) -> Vec<Recall> {
    let only_read = table.all().into_iter().filter(|file| file.is_only_read());
    let paged = Vec::from_iter(only_read.map(|file| file.inode));
    let mut present = HashMap::new();
    for some in paged.chunks(REVALIDATED_MAX) {
        let Some(reply) = core.master.revalidate(some).await else {
            break;
        };
        present.extend(reply.answer.into_iter().map(|attr| (attr.inode, attr)));
    }
    let recall = |inode: InodeId, is_only_read: bool| Recall {
        inode,
        names: Vec::new(),
        whole: false,
        content: !is_only_read
            || !present
                .get(&inode)
                .is_some_and(|attr| core.attrs.has_pages(attr)),
        writes: None,
    };
    let files = table.all().into_iter();
    files
        .map(|file| recall(file.inode, file.is_only_read()))
        .collect()
}
