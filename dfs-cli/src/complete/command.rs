//! `dfs completions` and `dfs candidates`: attaches a source to each argument, and runs the engine.

use super::{
    shell,
    sources::{self, Source},
    words::{Words, expand_home},
};
use crate::{
    args::{self, Line},
    failure::Failure,
    keyring,
    text::print,
};
use clap::{Arg, Command, CommandFactory, ValueHint};
use clap_complete::{ArgValueCompleter, CompletionCandidate, engine};
use std::{
    ffi::{OsStr, OsString},
    io::Write,
    sync::Arc,
};
use tokio::{runtime::Handle, task::spawn_blocking, time::timeout};

/// Runs `dfs completions`.
pub(crate) fn completions(args: &args::Completions, out: &mut dyn Write) -> Result<(), Failure> {
    print(out, shell::script(args.shell).trim_end())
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
    let master = Arc::new(args::Master {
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
        .filter_map(|one| shell::line(args, &current, one));
    lines.try_for_each(|line| print(out, line))
}

fn with_sources(command: Command, master: &Arc<args::Master>) -> Command {
    let name = command.get_name().to_owned();
    let attach = |arg: Arg| {
        let Some(source) = source_of(&name, &arg) else {
            return arg;
        };
        let master = Arc::clone(master);
        arg.add(ArgValueCompleter::new(move |typed: &OsStr| {
            let typed = typed.to_string_lossy();
            let found = Handle::current().block_on(sources::find(source, &master, &typed));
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
