//! Finds the versions that `dfs forget` deletes: removed files and old contents below a path.

use super::tree;
use crate::tables::{
    damage::Damage,
    key::{Key, KeyRange, all},
    past::{Past, versions},
    row,
    rows::{DirentRow, ExtentRow, HistoryRow, InodeRow},
    txn::Rows,
};
use bytes::Bytes;
use dfs_proto::{id::InodeId, service::Subject};
use std::{collections::BTreeSet, ops::ControlFlow};

/// The versions below a subject.
#[derive(Debug, Default)]
pub struct Forgotten {
    /// Their keys. After any prefix is deleted, a snapshot has each inode whole or not at all (H2), and
    /// another search finds the rest.
    pub keys: Vec<Bytes>,
    /// The files that have versions.
    pub files: u64,
    /// The bytes of their old extents.
    pub bytes: u64,
}

/// Scans the present and removed names below a subject.
pub fn search(read: &impl Rows, subject: &Subject) -> Result<Forgotten, Damage> {
    let (mut found, mut names) = (Forgotten::default(), Vec::new());
    let (mut queue, mut seen) = (
        vec![(subject.directory, subject.name.as_ref())],
        BTreeSet::new(),
    );
    let snapshots = read.row::<HistoryRow>(())?.unwrap_or_default().snapshots;
    while let Some((directory, only)) = queue.pop() {
        let mut inodes: Vec<InodeId> = match only {
            Some(name) => {
                Vec::from_iter(read.row((directory, name))?.map(|row: DirentRow| row.inode))
            }
            None => read.page(
                all::entries(directory).prefix(),
                usize::MAX,
                |_, row: DirentRow| row.inode,
            )?,
        };
        versions(
            read,
            &tree::entry_versions(directory, only),
            |of, until, version| {
                names.push(key(of, until));
                let DirentRow { inode, .. } = row::decode(of, version.row)?;
                // An inode that has moved elsewhere keeps its history, even if it was removed there.
                let next = snapshots.iter().find(|one| one.number >= until);
                let snapshot = next.map_or(u32::MAX, |next| next.number);
                let is_gone = tree::linked(&Past { read, snapshot }, inode)?.is_none();
                inodes.extend(is_gone.then_some(inode));
                Ok(ControlFlow::Continue(()))
            },
        )?;
        for inode in inodes.into_iter().filter(|inode| seen.insert(*inode)) {
            let is_directory = read
                .row::<InodeRow>(inode)?
                .is_some_and(|row| row.is_directory());
            if is_directory || read.any(tree::entry_versions(inode, None))? {
                queue.push((inode, None));
            } else {
                file(read, inode, &mut found)?;
            }
        }
    }
    found.keys.extend(names.into_iter().rev());
    Ok(found)
}

fn key(of: &[u8], until: u32) -> Bytes {
    Bytes::copy_from_slice(&Key::Version { of, until }.bytes())
}

fn file(read: &impl Rows, inode: InodeId, found: &mut Forgotten) -> Result<(), Damage> {
    let before = found.keys.len();
    let rows = [
        Key::Inode(inode).bytes(),
        all::inline(inode),
        all::xattrs(inode),
        all::generations(inode),
    ];
    for prefix in rows {
        let range: KeyRange = prefix.versions().prefix();
        versions(read, &range, |of, until, version| {
            if let Key::Extent { .. } = Key::parse(of)? {
                found.bytes += u64::from(row::decode::<ExtentRow>(of, version.row)?.len);
            }
            found.keys.push(key(of, until));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    found.files += u64::from(found.keys.len() > before);
    Ok(())
}
