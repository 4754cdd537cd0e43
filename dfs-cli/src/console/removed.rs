//! Lists the removed names and the subdirectories of one directory, within a bounded time.

use crate::{
    admin::{Admin, ask, this_user},
    failure::Failure,
    text::printable,
};
use dfs_console::{Location, Removed};
use dfs_proto::{
    attr::FileKind,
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

/// Searches with the same rights as `dfs history`.
pub(super) async fn search(
    admin: &Admin,
    directory: InodeId,
    location: &Location,
) -> Result<Removed, Failure> {
    let (shown, until) = (printable(&location.path()), Instant::now() + SEARCH_MAX);
    let path = location
        .names
        .iter()
        .filter_map(|name| Name::new(name).ok())
        .collect();
    let asker = Asker {
        user: this_user(),
        path,
        ..Asker::privileged()
    };
    let listing = ask!(admin, &shown, list(directory, 0, ENTRIES_PER_ANSWER_MAX)).await?;
    let below = listing
        .entries
        .into_iter()
        .filter(|entry| entry.kind == FileKind::Directory);
    let mut found = Removed {
        subdirectories: below.map(|entry| entry.name).collect(),
        ..Removed::default()
    };
    found.has_more_subdirectories =
        !listing.complete || found.subdirectories.len() > SUBDIRECTORIES_MAX;
    found.subdirectories.sort();
    found.subdirectories.truncate(SUBDIRECTORIES_MAX);
    let mut after = None;
    loop {
        let subject = Subject {
            directory,
            name: None,
        };
        let (mut page, removers) =
            ask!(admin, &shown, removals(asker.clone(), subject, after)).await?;
        for (entry, remover) in page.entries.iter_mut().zip(removers) {
            entry.remover = remover;
        }
        found.entries.append(&mut page.entries);
        (found.is_partial, after) = (page.next.is_some(), page.next);
        if after.is_none() || Instant::now() >= until {
            return Ok(found);
        }
    }
}
