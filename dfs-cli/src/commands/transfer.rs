//! `dfs put`, `dfs get` and `dfs cat`, which need no mount.

use crate::{
    args::{self, CopyOptions},
    shared::{
        failure::Failure,
        mounts,
        transfer::{
            command::run,
            copy::{copy, measure},
            entry::Operand,
            job::Job,
        },
    },
};
use dfs_host::progress::Unit;
use std::{
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

/// Runs `dfs put`.
pub(crate) async fn put(args: &args::Put) -> Result<(), Failure> {
    let (sources, target) = args.operands.split_at(args.operands.len() - 1);
    let is_typed = sources.contains(&"-".into()) && io::stdin().is_terminal();
    let (options, sources) = (
        args.options,
        Vec::from_iter(sources.iter().map(|one| Operand::local(one))),
    );
    check_count(options, sources.len())?;
    let work = move |job: &Arc<Job>, target: Vec<Operand>| {
        transfer(job, options, &sources, &target[0], is_typed)
    };
    run(("dfs put", true), &args.master, target, Box::new(work)).await
}

/// Runs `dfs get`.
pub(crate) async fn get(args: &args::Get) -> Result<(), Failure> {
    let (sources, target) = match &args.path[..] {
        [sources @ .., target] if !sources.is_empty() => (sources, target.as_path()),
        alone => (alone, "-".as_ref()),
    };
    check_count(args.options, sources.len())?;
    if !args.options.no_target_directory && may_be_matches(&args.path, target) {
        return Err(Failure::Usage(
            "the last path is a file in dfs, and would be replaced; `dfs cat` prints all paths, and `dfs get -T` replaces it",
        ));
    }
    fetch(
        "dfs get",
        &args.master,
        args.options,
        sources,
        Operand::local(target),
    )
    .await
}

/// Runs `dfs cat`.
pub(crate) async fn cat(args: &args::Cat) -> Result<(), Failure> {
    fetch(
        "dfs cat",
        &args.master,
        CopyOptions::default(),
        &args.path,
        Operand::local("-".as_ref()),
    )
    .await
}

/// Whether a pattern may have matched the target too. `dfs get logs/*.txt` prints its only match.
fn may_be_matches(paths: &[PathBuf], target: &Path) -> bool {
    let all = mounts::all().unwrap_or_default();
    let is_mounted = |path: &PathBuf| {
        std::path::absolute(path)
            .is_ok_and(|path| mounts::enter(&path, &all, |at| at.read_link().ok()).is_some())
    };
    target != "-"
        && paths.iter().all(is_mounted)
        && target.symlink_metadata().is_ok()
        && !target.is_dir()
}

async fn fetch(
    command: &str,
    master: &args::Master,
    options: CopyOptions,
    sources: &[PathBuf],
    target: Operand,
) -> Result<(), Failure> {
    let is_printed = target.shown() == "-" && io::stdout().is_terminal();
    let work = move |job: &Arc<Job>, sources: Vec<Operand>| {
        transfer(job, options, &sources, &target, is_printed)
    };
    run((command, false), master, sources, Box::new(work)).await
}

fn check_count(options: CopyOptions, sources: usize) -> Result<(), Failure> {
    match sources {
        0 => Err(Failure::Usage("name a target too, as in `dfs put FILE /`")),
        2.. if options.no_target_directory => Err(Failure::Usage("-T takes only one source")),
        _ => Ok(()),
    }
}

fn transfer(
    job: &Arc<Job>,
    options: CopyOptions,
    sources: &[Operand],
    target: &Operand,
    uses_terminal: bool,
) {
    let total = sources.iter().all(|one| one.shown() != "-").then_some(0);
    if !uses_terminal && job.show("copying", Unit::Bytes, total) {
        let (job, sources) = (job.clone(), sources.to_vec());
        thread::spawn(move || measure(&job, &sources, options.copies_trees()));
    }
    job.report(copy(job, options, sources, target));
}
