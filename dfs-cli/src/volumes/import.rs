//! `dfs volumes import`: copies a stopped local volume, or a directory, into a new volume.

use super::{
    engine::{Engine, text},
    error::Error,
    options::Options,
    programs::{dfs, output},
    store::Store,
};
use crate::{args, failure::Failure, text::print};
use dfs_host::report::shell_word;
use std::{io::Write, path::PathBuf, process::Command};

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

/// The last starts of a local volume's containers. Fails if one runs.
fn starts(engine: Engine, name: &str) -> Result<Vec<String>, Error> {
    let mut users = engine.containers()?;
    users.retain(|one| one.volumes("local").contains(name));
    match users.iter().find(|one| one.is_running()) {
        Some(one) => Err(Error::Program(format!(
            "a container uses {name}, so a copy could be damaged: run `{} stop {}` first",
            engine.program(),
            shell_word(one.name())
        ))),
        None => Ok(users
            .iter()
            .map(|one| one.state("StartedAt").to_owned())
            .collect()),
    }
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
    let lock = store.lock(name).map_err(Error::from)?;
    if store.lookup(name)?.is_some() {
        return Err(Error::Exists(name.to_owned()).into());
    }
    let starts = || engine.map(|engine| starts(engine, source)).transpose();
    let before = starts()?;
    store.make(name, &lock, &options, |draft| {
        // `-a` alone ignores the attributes that it cannot copy.
        output(
            Command::new("cp")
                .args(["-aT", "--preserve=xattr"])
                .args([&path, draft]),
        )?;
        output(dfs(&store.directory).arg("sync").arg(draft))?;
        match starts()? == before {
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
