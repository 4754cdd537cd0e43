//! Candidates that depend on the cluster or the machine: minions, identities, mounts and paths.
//!
//! No source makes a system call on a dfs mount, because a process that waits for a stalled mount
//! cannot even exit. The master lists the directories in a mount.

use super::words::{expand_home, split_path};
use crate::{
    admin::{Admin, ask},
    args::Master,
    failure::Failure,
    mounts::{self, Mount},
    trust::link::Trust,
};
use clap_complete::CompletionCandidate;
use dfs_proto::{attr::FileKind, service::IdentityState, view::ENTRIES_PER_ANSWER_MAX};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{self, Path},
};

/// The kind of value that an argument takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Minions,
    Machines,
    Identities,
    MountPoints,
    /// Paths of this machine.
    LocalPaths,
    /// Like local paths, but from the file system's root if a master is named.
    ClusterPaths,
}

/// A name in a directory, and whether it leads to another directory.
type Entry = (Vec<u8>, bool);

/// The values that begin with `typed`.
pub(super) async fn find(
    source: Source,
    master: &Master,
    typed: &str,
) -> Result<Vec<CompletionCandidate>, Failure> {
    let mounts = mounts::all().unwrap_or_default();
    let mut found = match source {
        Source::Minions => minions(master).await?,
        Source::Machines => {
            let all = Admin::of(master).await?.fleet().await?.machines;
            all.into_iter().map(|one| one.name.into()).collect()
        }
        Source::Identities => identities(master).await?,
        Source::MountPoints if typed.is_empty() || typed.starts_with('/') => {
            let ours = mounts.iter().filter(|mount| mount.master.is_some());
            ours.map(|mount| CompletionCandidate::new(&mount.point))
                .collect()
        }
        Source::ClusterPaths if typed.is_empty() && !master.master.is_empty() => vec!["/".into()],
        _ => paths(source, master, typed, &mounts).await?,
    };
    found.retain(|one| {
        one.get_value()
            .as_encoded_bytes()
            .starts_with(typed.as_bytes())
    });
    Ok(found)
}

async fn minions(master: &Master) -> Result<Vec<CompletionCandidate>, Failure> {
    let minions = Admin::of(master).await?.status().await?.minions.into_iter();
    let found = minions
        .map(|one| CompletionCandidate::new(one.minion.0.to_string()).help(Some(one.host.into())));
    Ok(found.collect())
}

/// The machine names and the numbers of the identities that are not revoked.
async fn identities(master: &Master) -> Result<Vec<CompletionCandidate>, Failure> {
    let mut all = Trust::of(master).await?.identities().await?;
    all.retain(|one| one.state != IdentityState::Revoked);
    let machines: BTreeSet<_> = all.iter().map(|one| &one.machine).collect();
    let numbers = all.iter().map(|one| {
        let help = format!("{} on {}", one.principal.role.as_str(), one.machine);
        CompletionCandidate::new(one.principal.id.to_string()).help(Some(help.into()))
    });
    Ok(machines
        .into_iter()
        .map(CompletionCandidate::new)
        .chain(numbers)
        .collect())
}

async fn paths(
    source: Source,
    master: &Master,
    typed: &str,
    mounts: &[Mount],
) -> Result<Vec<CompletionCandidate>, Failure> {
    let (parent, start) = split_path(typed);
    let directory = expand_home(parent).join(".");
    let mut entries = list(source, master, &directory, mounts).await?;
    entries.retain(|(name, _)| name.starts_with(b".") == start.starts_with('.'));
    entries.sort_unstable();
    entries.dedup();
    let candidate = |(name, is_directory): Entry| {
        let name = String::from_utf8(name).ok()?;
        let slash = if is_directory { "/" } else { "" };
        Some(CompletionCandidate::new(format!("{parent}{name}{slash}")))
    };
    Ok(entries.into_iter().filter_map(candidate).collect())
}

async fn list(
    source: Source,
    master: &Master,
    directory: &Path,
    mounts: &[Mount],
) -> Result<Vec<Entry>, Failure> {
    if source == Source::ClusterPaths && !master.master.is_empty() {
        return list_remote(master, directory).await;
    }
    if is_in_mount(directory, mounts) {
        let unnamed = Master {
            master: Vec::new(),
            ..*master
        };
        return list_remote(&unnamed, directory).await;
    }
    let mut entries = list_local(directory, mounts).unwrap_or_default();
    if source == Source::ClusterPaths {
        // With DFS_MASTER, the path may either lead to a mount or begin at the file system's root.
        entries.extend(list_remote(master, directory).await.unwrap_or_default());
    }
    Ok(entries)
}

async fn list_remote(master: &Master, directory: &Path) -> Result<Vec<Entry>, Failure> {
    let (admin, place) = Admin::of_path(master, directory).await?;
    let directory = admin.find(&place, true).await?.inode;
    let (mut entries, mut after) = (Vec::new(), 0);
    loop {
        let most = ENTRIES_PER_ANSWER_MAX;
        let page = ask!(admin, "the directory", list(directory, after, most)).await?;
        for entry in &page.entries {
            entries.push((
                entry.name.as_bytes().to_vec(),
                entry.kind == FileKind::Directory,
            ));
            after = entry.cookie;
        }
        if page.complete || page.entries.is_empty() {
            return Ok(entries);
        }
    }
}

fn list_local(directory: &Path, mounts: &[Mount]) -> io::Result<Vec<Entry>> {
    let describe = |entry: fs::DirEntry| {
        let (kind, path) = (entry.file_type()?, entry.path());
        let leads_on = kind.is_symlink() && (is_in_mount(&path, mounts) || path.is_dir());
        Ok((
            entry.file_name().into_encoded_bytes(),
            kind.is_dir() || leads_on,
        ))
    };
    fs::read_dir(directory)?
        .map(|entry| describe(entry?))
        .collect()
}

fn is_in_mount(path: &Path, mounts: &[Mount]) -> bool {
    path::absolute(path)
        .is_ok_and(|path| mounts::enter(&path, mounts, |at| fs::read_link(at).ok()).is_some())
}
