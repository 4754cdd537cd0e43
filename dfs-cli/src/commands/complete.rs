//! Shell completion: `dfs completions` prints a script, which calls `dfs candidates` at each Tab.
//!
//! clap_complete's engine finds the candidates. Its scripts are not used: in bash they break words
//! at the colon of `HOST:PORT`, and insert file names without quoting.
//!
//! No source of candidates makes a system call on a dfs mount, because a process that waits for a stalled
//! mount cannot even exit. The master lists the directories in a mount.

use crate::{
    args::{self, Line, Master},
    shared::{
        admin::{Admin, ask},
        completion::{self, Words, expand_home, split_path},
        failure::Failure,
        keyring,
        mounts::{self, Mount},
        text::print,
        trust::Trust,
    },
};
use clap::{Arg, Command, CommandFactory, ValueHint};
use clap_complete::{ArgValueCompleter, CompletionCandidate, engine};
use dfs_proto::{attr::FileKind, service::IdentityState, view::ENTRIES_PER_ANSWER_MAX};
use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs,
    io::{self, Write},
    path::{self, Path},
    sync::Arc,
};
use tokio::{runtime::Handle, task::spawn_blocking, time::timeout};

/// Runs `dfs completions`.
pub(crate) fn completions(args: &args::Completions, out: &mut dyn Write) -> Result<(), Failure> {
    print(out, completion::script(args.shell).trim_end())
}

/// Runs `dfs candidates`. A source that fails or exceeds the timeout offers nothing.
pub(crate) async fn candidates(
    args: &args::Candidates,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let Some(words) = Words::of(&args.line) else {
        return Ok(());
    };
    if let Some(folder) = words.option("--identity") {
        keyring::select(&expand_home(folder))?;
    }
    let named = words
        .option("--master")
        .into_iter()
        .flat_map(|list| list.split(','));
    let master = Arc::new(Master {
        master: named.map(str::to_owned).collect(),
        timeout: args.master.timeout,
    });
    let Words {
        before, current, ..
    } = words;
    let all = before
        .iter()
        .chain([&current])
        .map(OsString::from)
        .collect();
    let mut command = with_sources(Line::command(), &master);
    let search = spawn_blocking(move || engine::complete(&mut command, all, before.len(), None));
    let Ok(Ok(Ok(found))) = timeout(master.timeout, search).await else {
        return Ok(());
    };
    let is_wanted = |one: &&CompletionCandidate| {
        let is_option = one.get_value().as_encoded_bytes().starts_with(b"-");
        !one.is_hide_set() && is_option == current.starts_with('-')
    };
    let mut lines = found
        .iter()
        .filter(is_wanted)
        .filter_map(|one| completion::line(args, &current, one));
    lines.try_for_each(|line| print(out, line))
}

fn with_sources(command: Command, master: &Arc<Master>) -> Command {
    let name = command.get_name().to_owned();
    let attach = |arg: Arg| {
        let Some(source) = source_of(&name, &arg) else {
            return arg;
        };
        let master = Arc::clone(master);
        arg.add(ArgValueCompleter::new(move |typed: &OsStr| {
            let typed = typed.to_string_lossy();
            let found = Handle::current().block_on(find(source, &master, &typed));
            found.unwrap_or_default()
        }))
    };
    command
        .mut_args(attach)
        .mut_subcommands(|below| with_sources(below, master))
}

fn source_of(command: &str, arg: &Arg) -> Option<Source> {
    Some(match (command, arg.get_id().as_str()) {
        (_, "minion") => Source::Minions,
        (_, "machine") => Source::Machines,
        ("set", "name") | (_, "names") => Source::Identities,
        ("umount" | "down", "dir") => Source::MountPoints,
        (_, "path" | "below") => Source::ClusterPaths,
        _ if arg.get_value_hint() == ValueHint::AnyPath => Source::LocalPaths,
        _ => return None,
    })
}

/// The kind of value that an argument takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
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
pub(crate) async fn find(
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
