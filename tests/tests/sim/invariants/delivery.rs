//! Checks that every file which a client has closed is in its place in the end, or with its writer,
//! once. The newer work of another client must be intact.
//!
//! Only a disturbed client may have work set aside. A power cut after a tree's creation voids the
//! check, but a crash of its client's process does not.

use crate::{
    client::trees::{INTRUSION, content},
    names::Tree,
    survey::{CONFLICTS, Found, survey},
    world::World,
};
use dfs_client::{Dfs, Error, absence};
use dfs_proto::{id::InodeId, name::Name};

/// Verifies the trees of every client.
pub(crate) async fn check(world: &World, dfs: &Dfs) {
    if let Err(error) = check_all(world, dfs).await {
        world
            .book()
            .violated(format!("at the end, the trees cannot be read: {error}"));
    }
}

async fn check_all(world: &World, dfs: &Dfs) -> Result<(), Error> {
    let aside = match absence(dfs.lookup(InodeId::ROOT, &Name::conflicts()).await)? {
        Some(top) => survey(dfs, top.inode, CONFLICTS).await?,
        None => Vec::new(),
    };
    for client in 1..=world.clients() {
        let (cuts, trees) = (world.book().cuts, world.names(client).trees.clone());
        let own: Vec<&Found> = aside.iter().filter(|one| one.is_with(client)).collect();
        for tree in trees
            .iter()
            .filter(|tree| tree.cuts == cuts && tree.closed > 0)
        {
            let live = survey(dfs, tree.directory, "").await?;
            if let Err(wrong) = check_tree(tree, &live, &own, world.is_disturbed(client)) {
                let wrong = format!(
                    "at the end, tree{} of client {client}: {wrong}",
                    tree.number
                );
                world.book().violated(wrong);
            }
        }
    }
    Ok(())
}

fn check_tree(
    tree: &Tree,
    live: &[Found],
    aside: &[&Found],
    is_disturbed: bool,
) -> Result<(), String> {
    if let Some((number, true)) = tree.taken {
        // The owner's rename may be newer than the intrusion.
        let names = [format!("new{number}"), number.to_string()];
        let names = &names[..if number < tree.renamed_before_taken {
            1
        } else {
            2
        }];
        if !live
            .iter()
            .any(|one| names.contains(&one.name) && one.bytes == INTRUSION)
        {
            return Err(format!("the newer file new{number} was overwritten"));
        }
    }
    for number in 0..tree.closed {
        let expected = content(tree.directory, number);
        let all = live.iter().chain(aside.iter().copied());
        let places: Vec<&String> = all
            .filter(|one| one.bytes == expected)
            .map(|one| &one.path)
            .collect();
        // If only its rename is set aside, the file stays under its first name, and its writer gets a copy.
        let is_renamed = matches!(places[..], [old, copy] if *old == format!("/new{number}") && copy.ends_with(&format!("/tree{}/{number}", tree.number)));
        let [place] = places[usize::from(is_renamed)..] else {
            return Err(format!(
                "file {number} was closed, and is not in one place: {places:?}"
            ));
        };
        let is_in_place = *place == format!("/{number}")
            || number >= tree.acknowledged && *place == format!("/new{number}");
        if !is_in_place && !is_disturbed {
            return Err(format!(
                "file {number} is at {place}, although its client was not disturbed"
            ));
        }
    }
    Ok(())
}
