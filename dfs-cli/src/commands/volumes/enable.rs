//! `dfs volumes enable` and `disable`: prepare the directory, and register the plugin with both engines.

use super::{
    engine::{Container, Engine, is_admin, text},
    settings::{SOCKET, directory, settings},
    store::Store,
};
use crate::{
    args,
    shared::{
        failure::{Failure, Obstacle, machine},
        launch::{Daemon, has_units},
        setup::{may_install, own_name},
        text::{print, printable},
    },
};
use dfs_host::{paths, report::shell_word};
use nix::{
    sys::stat::{Mode, umask},
    unistd::{geteuid, syncfs},
};
use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder},
    io::{self, ErrorKind, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, MetadataExt},
    },
    path::{Path, PathBuf},
};
use yaml_rust2::YamlLoader;

const PODMAN_SETTINGS: &str = "/etc/containers/containers.conf.d/dfs.conf";

/// The units, or none without systemd.
fn units() -> Result<Option<[Daemon; 2]>, Failure> {
    if !may_install() {
        return Err(Obstacle::NeedsRoot.into());
    }
    let unit = |kind| Daemon::Unit(format!("dfs-volumes.{kind}"));
    Ok((paths::root().is_none() && has_units()).then(|| ["socket", "service"].map(unit)))
}

/// Creates the directory, closed to the machine's users, and returns whether root may own files there.
fn prepare(store: &Store) -> io::Result<bool> {
    let mut builder = DirBuilder::new();
    let made = builder.recursive(true).mode(0o700).create(&store.directory);
    match made.and_then(|()| tempfile::tempfile_in(&store.directory)) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
        probe => Ok(probe?.metadata()?.uid() == geteuid().as_raw()),
    }
}

/// Resolves the links of a path whose end may be missing.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == ErrorKind::NotFound => {
            Ok(resolved(parent)?.join(name))
        }
        (found, _) => found,
    }
}

pub(super) async fn enable(args: &args::VolumesEnable, out: &mut dyn Write) -> Result<(), Failure> {
    let (units, mut settings) = (units()?, settings()?);
    let named = args.directory.clone().map_or_else(directory, Ok)?;
    let shown = printable(named.as_os_str().as_bytes());
    let directory = std::path::absolute(named).and_then(|path| resolved(&path));
    let store = Store::at(directory.map_err(machine(format!("reach {shown}")))?);
    if !store.top().is_ok_and(|(_, top)| top.parent().is_some()) {
        return Err(Failure::Declined(format!(
            "{shown} is not below a dfs mount: join this machine with `dfs join`, or name another directory"
        )));
    }
    if !prepare(&store).map_err(machine(format!("write to {shown}")))? {
        return Err(Failure::Declined(format!(
            "root cannot own files in {shown}; on a master's machine, run: sudo dfs identity set {} --squash-root=no",
            shell_word(own_name())
        )));
    }
    settings.set("directory", store.directory.display().to_string());
    settings.save().map_err(machine("save the settings"))?;
    register_with_podman().map_err(machine(format!("write {PODMAN_SETTINGS}")))?;
    match units {
        Some([socket, service]) => {
            socket.start().await?;
            service.start().await?;
            service.restart().await?;
        }
        None => print(
            out,
            "Without systemd, run `dfs volumes serve` and `dfs volumes revive` as services.",
        )?,
    }
    // The files and the units' links must outlast a power cut.
    let synced = fs::File::open(paths::settings()).and_then(|folder| Ok(syncfs(folder)?));
    synced.map_err(machine("sync the settings"))?;
    warn_of_hidden(store.volumes().unwrap_or_default().into_keys());
    print(
        out,
        format!("Docker and Podman have the volume driver dfs. Its volumes are in {shown}."),
    )?;
    match is_admin() {
        true => Ok(()),
        false => print(
            out,
            "The options size and copies also need the line of `sudo dfs invite admin` on this machine.",
        ),
    }
}

fn register_with_podman() -> io::Result<()> {
    // Each user's Podman fails unless it can read the file.
    umask(Mode::from_bits_truncate(0o022));
    let file = paths::rooted(PODMAN_SETTINGS);
    fs::create_dir_all(file.parent().expect("the file is in a folder"))?;
    // Podman's default of 5 s is shorter than the lease of a dead machine.
    let timeout = "[engine]\nvolume_plugin_timeout = 120";
    let plugin = format!("[engine.volume_plugins]\ndfs = \"{SOCKET}\"");
    fs::write(file, format!("# Written by dfs.\n{timeout}\n{plugin}\n"))
}

pub(super) async fn disable(out: &mut dyn Write) -> Result<(), Failure> {
    for unit in units()?.iter().flatten() {
        unit.stop().await?;
    }
    let file = paths::rooted(PODMAN_SETTINGS);
    if file.exists() {
        fs::remove_file(file).map_err(machine(format!("remove {PODMAN_SETTINGS}")))?;
    }
    print(
        out,
        "The volume driver is off. The volumes stay, and running containers continue.\nFrom now on, `-v NAME:DIR` makes an empty local volume here.",
    )
}

/// The volumes to which the Compose files of a container give the driver dfs.
fn composed(container: &Container) -> BTreeSet<String> {
    let label = |key: &str| container.label(&format!("com.docker.compose.{key}"));
    let (home, files) = (
        Path::new(label("project.working_dir")),
        label("project.config_files"),
    );
    let texts = files
        .split(',')
        .filter_map(|file| fs::read_to_string(home.join(file)).ok());
    texts
        .flat_map(|text| wanted_by(&text, label("project")))
        .collect()
}

fn wanted_by(compose: &str, project: &str) -> Vec<String> {
    let documents =
        YamlLoader::load_from_str(compose.trim_start_matches('\u{feff}')).unwrap_or_default();
    let volumes = documents
        .iter()
        .filter_map(|one| one["volumes"].as_hash())
        .flatten();
    let own = volumes.filter(|(_, one)| {
        [one, &one["<<"]]
            .iter()
            .any(|one| one["driver"].as_str() == Some("dfs"))
    });
    own.filter_map(|(key, one)| match one["name"].as_str() {
        Some(name) => Some(name.to_owned()),
        None => Some(format!("{project}_{}", key.as_str()?)),
    })
    .collect()
}

/// The volumes to which Swarm or `--mount` gives the driver dfs.
fn mounted(container: &Container) -> impl Iterator<Item = String> {
    let all = container.facts["HostConfig"]["Mounts"]
        .as_array()
        .into_iter()
        .flatten();
    let own = all.filter(|one| one["VolumeOptions"]["DriverConfig"]["Name"] == "dfs");
    own.map(|one| text(&one["Source"]).to_owned())
}

/// Describes each local volume of Docker that has one of these names, or that should have the driver dfs.
pub(super) fn hidden_volumes(names: &BTreeSet<String>, containers: &[Container]) -> Vec<String> {
    // The listing also loads the plugin. Swarm gives no task to a machine where it is not loaded.
    let all = Engine::Docker
        .call(["volume", "ls", "--format={{.Driver}} {{.Name}}"])
        .unwrap_or_default();
    let users = containers
        .iter()
        .filter(|one| !one.volumes("local").is_empty());
    let wanted = BTreeSet::from_iter(users.flat_map(|one| mounted(one).chain(composed(one))));
    let describe = |name: &str| match (names.contains(name), wanted.contains(name)) {
        (true, _) => Some(format!(
            "Docker's local volume {name} hides the one in dfs: save its files, and run `docker volume rm {name}`"
        )),
        (false, true) => Some(format!(
            "a container names the driver dfs, but has Docker's local volume {name}: stop it, and run `sudo dfs volumes import {name}`"
        )),
        (false, false) => None,
    };
    all.lines()
        .filter_map(|line| describe(line.strip_prefix("local ")?))
        .collect()
}

/// Prints these warnings for a command, if Docker runs.
pub(super) fn warn_of_hidden(names: impl IntoIterator<Item = String>) {
    if Engine::Docker.sign().exists() {
        let containers = Engine::Docker.containers().unwrap_or_default();
        for hidden in hidden_volumes(&names.into_iter().collect(), &containers) {
            eprintln!("dfs: {hidden}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compose_file_names_its_volumes_in_several_ways() {
        let compose = "x-dfs: &dfs {driver: dfs}\r\nvolumes:\r\n  data:\r\n    driver: 'dfs'\r\n  cache:\r\n  \
                       own: {name: db, <<: *dfs}\r\n  logs: *dfs\r\n  other: {driver: local}\r\n";
        assert_eq!(wanted_by(compose, "shop"), ["shop_data", "db", "shop_logs"]);
    }
}
