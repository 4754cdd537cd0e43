//! Asks for the holders of a file, and describes them.

use crate::{
    admin::{Admin, PAGE_TIMEOUT, SCAN_TIMEOUT, ask, if_offered},
    failure::Failure,
    mounts::relay::{self, Root},
    place::Place,
    text::{count, printable},
};
use dfs_host::settings::show_bytes;
use dfs_proto::{id::InodeId, service::Holders, wire::within};

/// The most hosts or processes in a sentence.
const LISTED_MAX: usize = 10;

/// Returns no holders for a file that this user may not read.
pub(super) async fn find(admin: &Admin, place: &Place, inode: InodeId) -> Result<Holders, Failure> {
    let asked = ask!(admin, "the holders", holders(inode, true), SCAN_TIMEOUT);
    let mut found = if_offered(asked.await)?.unwrap_or_default();
    // The mount may have another identity than this command.
    if let (Some(point), None) = (&place.mounted, &admin.relayed)
        && let Root::Found(mount, root, _) = relay::root(point, PAGE_TIMEOUT).await
        && let Ok(Ok(own)) = mount.holders(within(PAGE_TIMEOUT), root.inode, false).await
    {
        found.is_read_only = own.is_read_only;
    }
    Ok(found)
}

/// The findings that can block a program.
pub(super) fn obstacles(found: &Holders, place: &Place) -> Vec<String> {
    let mut said = Vec::new();
    let has_ro = |options: &str| options.split(',').any(|option| option == "ro");
    if found.is_read_only {
        said.push("writes are refused (EROFS): this client is read-only; on a master's machine, run `dfs identity set NAME --read-only=no`".to_owned());
    } else if place
        .mount()
        .is_some_and(|mount| mount.is_read_only || has_ro(&mount.options))
    {
        said.push("writes are refused (EROFS): the mount has the option ro".to_owned());
    }
    for ((is_exclusive, host), processes) in &found.locks {
        let kind = if *is_exclusive { "writing" } else { "reading" };
        let by = match processes.len() {
            0 => String::new(),
            1 => format!(", by process {}", listed(processes)),
            _ => format!(", by processes {}", listed(processes)),
        };
        said.push(format!("locked for {kind} on {}{by}", listed([host])));
    }
    if found.is_locked && found.locks.is_empty() {
        said.push("locked by a program; `sudo dfs why` on a master's machine names it".to_owned());
    }
    if found.is_locked && found.is_unconfirmed {
        said.push("the lock may have changed, because its mount does not answer".to_owned());
    }
    if found.waiting > 0 {
        said.push(format!(
            "waiting for a lock: {}",
            count(found.waiting, "request")
        ));
    }
    said
}

/// The findings about open files.
pub(super) fn notes(found: &Holders, is_file: bool) -> Vec<String> {
    let mut said = Vec::from_iter(found.removed.iter().map(|(host, (files, bytes))| {
        let (bytes, files) = (show_bytes(*bytes), count(*files, "removed file"));
        format!(
            "{bytes} of the quota are in {files}, open on {}",
            listed([host])
        )
    }));
    if is_file && !found.open.is_empty() {
        said.push(format!("open on {}", listed(&found.open)));
    }
    if let Some(last) = said.last_mut() {
        *last += " (a mount retains a closed file for about 30 s)";
    }
    said
}

fn listed(all: impl IntoIterator<Item: ToString>) -> String {
    let mut all = all.into_iter().map(|one| one.to_string());
    let first = Vec::from_iter(all.by_ref().take(LISTED_MAX)).join(", ");
    match (printable(first.as_bytes()), all.count()) {
        (first, 0) => first,
        (first, more) => format!("{first} and {more} more"),
    }
}
