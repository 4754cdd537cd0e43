//! Checks that every file which a living client has closed is in its place in the end, or in the
//! directory of conflicts. The newer work of another client must be intact.
//!
//! A power cut after a tree's creation voids the check, and so does the death of its client.

use crate::{
    client::{
        read,
        trees::{INTRUSION, content},
    },
    names::Tree,
    world::{Place, World},
};
use dfs_client::{Dfs, Error, OpenHow, absence};
use dfs_proto::{attr::FileKind, id::InodeId, name::Name};

/// Verifies the trees of every client.
pub(crate) async fn check(world: &World, dfs: &Dfs) {
    for client in 1..=world.clients() {
        let (cuts, life) = (world.book().cuts, world.names(client).life);
        let trees = world.names(client).trees.clone();
        for tree in trees.iter().filter(|t| (t.cuts, t.life) == (cuts, life)) {
            let checked = check_tree(dfs, tree, &Place::Client(client).name()).await;
            if let Some(wrong) = checked.unwrap_or_else(|error| Some(error.to_string())) {
                let wrong = format!(
                    "at the end, tree{} of client {client}: {wrong}",
                    tree.number
                );
                world.book().violated(wrong);
            }
        }
    }
}

async fn check_tree(dfs: &Dfs, tree: &Tree, client: &str) -> Result<Option<String>, Error> {
    let has = async |name: String| load(dfs, tree.directory, &name).await;
    if let Some((number, true)) = tree.taken
        && has(format!("new{number}")).await?.as_deref() != Some(INTRUSION)
    {
        return Ok(Some(format!("the newer file new{number} was overwritten")));
    }
    for number in 0..tree.closed {
        let expected = Some(content(tree.directory, number));
        let is_renamed = number < tree.acknowledged;
        let mut is_there = has(number.to_string()).await? == expected
            || !is_renamed && has(format!("new{number}")).await? == expected;
        if !is_there && tree.taken.is_some_and(|(taken, _)| taken == number) {
            let top = Name::conflicts().to_string();
            let own = find(dfs, InodeId::ROOT, &[&top, &format!("{client}-0")]).await?;
            is_there = contains(dfs, own, &expected).await?;
        }
        if !is_there {
            return Ok(Some(format!(
                "file {number} was closed, and is in no place"
            )));
        }
    }
    Ok(None)
}

async fn find(dfs: &Dfs, mut inode: InodeId, path: &[&str]) -> Result<Option<InodeId>, Error> {
    for text in path {
        let name = Name::new(text.as_bytes()).expect("short");
        match absence(dfs.lookup(inode, &name).await)? {
            Some(attr) => inode = attr.inode,
            None => return Ok(None),
        }
    }
    Ok(Some(inode))
}

async fn load(dfs: &Dfs, directory: InodeId, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let Some(inode) = find(dfs, directory, &[name]).await? else {
        return Ok(None);
    };
    let file = dfs.open(inode, OpenHow::default()).await?.file;
    Ok(Some(read(&file, 0, 1 << 16).await?.to_vec()))
}

/// Whether any file below `top` has the `expected` bytes.
async fn contains(
    dfs: &Dfs,
    top: Option<InodeId>,
    expected: &Option<Vec<u8>>,
) -> Result<bool, Error> {
    let mut directories = Vec::from_iter(top);
    while let Some(directory) = directories.pop() {
        for entry in dfs.readdir(directory, 0, 1000, false).await?.entries {
            if entry.kind == FileKind::Directory {
                directories.push(entry.inode);
            } else if load(dfs, directory, &entry.name.to_string()).await? == *expected {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
