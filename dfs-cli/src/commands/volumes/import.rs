//! `dfs volumes import`: copies a stopped local volume, or a directory, into a new volume.

use super::{
    engine::{Engine, dfs, output, output_for, text},
    error::Error,
    store::{Options, Store},
};
use crate::{
    args,
    shared::{failure::Failure, text::print},
};
use dfs_host::report::shell_word;
use serde_json::Value;
use std::{
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

/// The directory of a local volume, with its engine.
fn local(name: &str) -> Result<(Engine, PathBuf), Error> {
    // A stopped engine may start for this command.
    let mut found = Engine::ALL
        .into_iter()
        .filter_map(|engine| Some((engine, engine.volume(name)?)));
    match found.find(|(_, one)| one["Driver"] == "local") {
        Some((engine, one)) if one["Options"]["device"].is_null() => {
            Ok((engine, text(&one["Mountpoint"]).into()))
        }
        Some(_) => Err(Error::Program(format!(
            "the files of {name} lie on another device: name their directory instead"
        ))),
        None => Err(Error::Program(format!(
            "Docker and Podman have no local volume {name:?}; to import a directory, write ./{}",
            shell_word(name)
        ))),
    }
}

/// The last starts of the containers that have a directory, or a part of it. Fails if one runs.
fn starts(path: &Path) -> Result<Vec<String>, Error> {
    let has = |mount: &Value| {
        let source = Path::new(text(&mount["Source"]));
        let is_volume = mount["Type"] == "volume" && source.is_absolute();
        mount["RW"] == true && (source.starts_with(path) || is_volume && path.starts_with(source))
    };
    let mut starts = Vec::new();
    for engine in Engine::running() {
        for one in engine
            .containers()?
            .iter()
            .filter(|one| one.mounts().any(has))
        {
            if one.is_running() {
                return Err(Error::Program(format!(
                    "a container uses these files, so a copy could be damaged: run `{} stop {}` first",
                    engine.program(),
                    shell_word(one.name())
                )));
            }
            starts.push(one.state("StartedAt").to_owned());
        }
    }
    Ok(starts)
}

pub(super) fn run(
    store: &Store,
    args: &args::VolumesImport,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (source, options) = (&*args.source, Options::of(args.options.iter().cloned())?);
    let (engine, path) = match source.contains('/') {
        true => (None, PathBuf::from(source)),
        false => local(source).map(|(engine, path)| (Some(engine), path))?,
    };
    let Some(path) = path.canonicalize().ok().filter(|path| path.is_dir()) else {
        return Err(Failure::Declined(format!(
            "{} is no directory",
            shell_word(path)
        )));
    };
    let own = source
        .trim_end_matches('/')
        .rsplit('/')
        .next()
        .unwrap_or(source);
    let name = args.new_name.as_deref().unwrap_or(own);
    if path.starts_with(&store.directory) {
        let why =
            "this is a volume in dfs already: copy it with `dfs volumes restore NAME --as NEW`";
        return Err(Failure::Declined(why.to_owned()));
    }
    let before = starts(&path)?;
    store.make(name, &options, |draft, lock| {
        // `-a` alone ignores the attributes that it cannot copy.
        let mut copy = Command::new("cp");
        output_for(
            copy.args(["-aT", "--preserve=xattr"]).args([&path, draft]),
            lock.share()?,
        )?;
        output(dfs(&store.directory).arg("sync").arg(draft))?;
        match starts(&path)? == before {
            true => Ok(()),
            false => Err(Error::Program(format!(
                "a container has used {source} meanwhile; repeat the command"
            ))),
        }
    })?;
    print(
        out,
        format!(
            "The volume {name} is in dfs. The original stays in {}.",
            shell_word(&path)
        ),
    )?;
    match engine.filter(|_| name == source) {
        Some(engine) => print(
            out,
            format!(
                "Containers on this machine still get the original. Remove them, and run `{} volume rm {name}` once.",
                engine.program()
            ),
        ),
        None => Ok(()),
    }
}
