//! Finds the local volumes that containers get in place of one in dfs.

use super::engine::{Container, Engine, text};
use std::{collections::BTreeSet, fs, path::Path};
use yaml_rust2::YamlLoader;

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
pub(super) fn volumes(names: &BTreeSet<String>, containers: &[Container]) -> Vec<String> {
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
pub(super) fn warn(names: impl IntoIterator<Item = String>) {
    if Engine::Docker.sign().exists() {
        let containers = Engine::Docker.containers().unwrap_or_default();
        for hidden in volumes(&names.into_iter().collect(), &containers) {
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
