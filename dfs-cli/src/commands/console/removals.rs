//! Finds the removals that History shows for a path, with the same rights as `dfs history`.

use crate::shared::{
    admin::{Admin, ask, if_offered, this_user},
    failure::Failure,
    place::Place,
    snapshots::{if_there, name_of, removed},
    text::printable,
};
use dfs_console::{Location, Removed};
use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
    name::Name,
    service::{Asker, Subject},
    view::ENTRIES_PER_ANSWER_MAX,
};
use std::time::Duration;
use tokio::time::Instant;

/// No further page is fetched after this time.
const SEARCH_MAX: Duration = Duration::from_millis(500);
/// The most links to subdirectories. The view has a field for other paths.
const SUBDIRECTORIES_MAX: usize = 40;

/// Searches a path, which need not exist any more.
pub(super) async fn search(admin: &Admin, location: &Location) -> Result<Removed, Failure> {
    let (shown, until) = (
        &printable(&location.path()),
        Some(Instant::now() + SEARCH_MAX),
    );
    let names = location.names.iter().map(|name| name_of(shown, name));
    let names = names.collect::<Result<Vec<Name>, _>>()?;
    let asker = |depth: usize| Asker {
        user: this_user(),
        path: names[..depth].to_vec(),
        ..Asker::privileged()
    };
    let (mut found, present) = (
        Removed::default(),
        find(admin, location, names.len()).await?,
    );
    let directory = present
        .as_ref()
        .filter(|attr| attr.kind == FileKind::Directory);
    if let Some(directory) = directory.map(|attr| attr.inode) {
        list(admin, shown, directory, &mut found).await?;
        let subject = Subject {
            directory,
            name: None,
        };
        found.inside = Some(removed(admin, (&asker(names.len()), &subject), shown, until).await?);
    }
    // The nearest present directory has the removals of the path, or of the tree that contained it.
    for (depth, name) in names.iter().enumerate().rev() {
        let Some(above) = find(admin, location, depth).await? else {
            continue;
        };
        let (directory, name) = (above.inode, Some(name.clone()));
        let (asker, subject) = (asker(depth), Subject { directory, name });
        let own = if_offered(removed(admin, (&asker, &subject), shown, until).await)?;
        (found.own, found.own_depth) = (own.unwrap_or_default().all, depth + 1);
        if let Some(present) = &present {
            let versions = if_offered(ask!(admin, shown, history_as(asker, subject, None)).await)?;
            let versions = versions.unwrap_or_default().entries.into_iter();
            let (own, earlier): (Vec<_>, _) =
                versions.partition(|one| one.attr.inode == present.inode);
            found.first_snapshot = own.first().map(|first| first.snapshot);
            found.earlier_snapshots = earlier.iter().map(|one| one.snapshot).collect();
        }
        break;
    }
    found.exists = present.is_some();
    Ok(found)
}

/// Looks up the first names of the path.
async fn find(admin: &Admin, location: &Location, depth: usize) -> Result<Option<Attr>, Failure> {
    let place = Place {
        masters: admin.masters.clone(),
        path: location.above(depth).path(),
        mounted: None,
    };
    if_there(admin.find(&place, true).await)
}

/// Adds the first names and subdirectories of a directory.
async fn list(
    admin: &Admin,
    shown: &str,
    directory: InodeId,
    found: &mut Removed,
) -> Result<(), Failure> {
    let listing = ask!(admin, shown, list(directory, 0, ENTRIES_PER_ANSWER_MAX)).await?;
    for entry in listing.entries {
        if entry.kind == FileKind::Directory {
            found.subdirectories.push(entry.name.clone());
        }
        found.names.insert(entry.name);
    }
    found.has_more_subdirectories =
        !listing.complete || found.subdirectories.len() > SUBDIRECTORIES_MAX;
    found.subdirectories.sort();
    found.subdirectories.truncate(SUBDIRECTORIES_MAX);
    Ok(())
}
