//! Starts the containers that have failed for lack of a dfs mount, once that mount answers.
//!
//! Neither engine repeats a failed start, and a bind of a mount that has ended stays dead. Holding an
//! engine back would stop the machine's other containers too.

use super::{error::Error, plugin::saved_names, protocol::SOCKET, settings, store::output};
use crate::{
    failure::Failure,
    mounts::{self, Mount},
};
use chrono::DateTime;
use nix::{
    errno::Errno,
    sys::statfs::{FUSE_SUPER_MAGIC, statfs},
};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};
use tokio::{task::spawn_blocking, time::sleep};

/// The pause between two looks at the containers.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Engine {
    Docker,
    Podman,
}

/// The output of `inspect` for one container.
struct Container(Value);

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Container {
    /// Each of its mounts that dfs provides, with a path of the host on the same dfs mount.
    fn mounts(&self, table: &[Mount]) -> Vec<(&Value, PathBuf)> {
        let point = |mount: &Value| match text(&mount["Driver"]) {
            "dfs" => settings::directory().ok(),
            _ => {
                let source = Path::new(text(&mount["Source"]));
                let (found, _) = mounts::enter(source, table, |at| fs::read_link(at).ok())?;
                Some(found.point.clone())
            }
        };
        let all = self.0["Mounts"].as_array().into_iter().flatten();
        all.filter_map(|mount| Some((mount, point(mount)?)))
            .collect()
    }

    fn policy(&self) -> &str {
        text(&self.0["HostConfig"]["RestartPolicy"]["Name"])
    }

    /// Whether it has a mount that has ended, or the bare directory in place of the mount at `point`.
    fn has_lost(&self, mount: &Value, point: &Path) -> bool {
        let (pid, inside) = (&self.0["State"]["Pid"], text(&mount["Destination"]));
        match statfs(&*format!("/proc/{pid}/root/{inside}")) {
            Ok(found) => {
                found.filesystem_type() != FUSE_SUPER_MAGIC
                    && point == Path::new(text(&mount["Source"]))
            }
            Err(errno) => errno == Errno::ENOTCONN,
        }
    }

    /// Whether its last start has failed at this mount. One that has never run is left to its user.
    fn has_failed_at(&self, mount: &Value) -> bool {
        let (error, source) = (text(&self.0["State"]["Error"]), text(&mount["Source"]));
        text(&self.0["State"]["Status"]) == "exited"
            && (error.to_lowercase().contains("volume")
                || !source.is_empty() && error.contains(source))
    }

    /// Whether Podman has not started it in this boot, although its unit has tried. Podman records no error.
    fn has_missed_boot(&self) -> bool {
        let started = DateTime::parse_from_rfc3339(text(&self.0["State"]["StartedAt"]));
        let boot = fs::metadata(Engine::Podman.sign()).map_or(0, |sign| sign.mtime());
        let mut unit = Command::new("systemctl");
        let unit = unit.args(["show", "--value", "-p", "ExecMainStatus", "podman-restart"]);
        self.policy() == "always"
            && started.is_ok_and(|started| (1..boot).contains(&started.timestamp()))
            && output(unit).is_ok_and(|code| code.trim_ascii() != b"0")
    }

    /// The command that it needs, if its dfs mounts answer.
    fn remedy(&self, engine: Engine, table: &[Mount]) -> Option<&'static str> {
        let own = self.mounts(table);
        let has_lost = || own.iter().any(|(mount, point)| self.has_lost(mount, point));
        let has_failed = own.iter().any(|(mount, _)| self.has_failed_at(mount));
        let restarts = !["", "no"].contains(&self.policy());
        let is_task = !self.0["Config"]["Labels"]["com.docker.swarm.task.id"].is_null();
        let verb = match text(&self.0["State"]["Status"]) {
            _ if own.is_empty() => return None,
            // Swarm replaces a task that has stopped.
            "running" if is_task && has_lost() => "stop",
            "running" if restarts && has_lost() => "restart",
            "running" => return None,
            _ if restarts && has_failed => "start",
            _ if engine == Engine::Podman && self.has_missed_boot() => "start",
            _ => return None,
        };
        own.iter()
            .all(|(_, point)| statfs(point).is_ok())
            .then_some(verb)
    }
}

impl Engine {
    /// A file that exists once the engine has run in this boot. A call would start a stopped Docker.
    fn sign(self) -> &'static str {
        match self {
            Engine::Docker => "/run/docker.pid",
            Engine::Podman => "/run/libpod/alive",
        }
    }

    fn call<'a>(self, words: impl IntoIterator<Item = &'a str>) -> Result<String, Error> {
        let (program, local) = match self {
            Engine::Docker => ("docker", "--context=default"),
            Engine::Podman => ("podman", "--remote=false"),
        };
        let printed = output(Command::new(program).arg(local).args(words))?;
        Ok(String::from_utf8_lossy(&printed).into_owned())
    }

    /// Revives the containers that are due, and returns the failures.
    fn look(self) -> Result<BTreeSet<String>, Error> {
        let (table, mut failures) = (mounts::all()?, BTreeSet::new());
        if !Path::new(self.sign()).exists() || table.iter().all(|one| one.master.is_none()) {
            return Ok(failures);
        }
        // Docker loads a plugin only on demand, and Swarm gives no task to a machine where it is not loaded.
        if self == Engine::Docker && Path::new(SOCKET).exists() {
            failures.extend(hidden_volumes(&saved_names()));
        }
        let ids = self.call(["ps", "--all", "--quiet"])?;
        if ids.trim().is_empty() {
            return Ok(failures);
        }
        let all = self.call(["container", "inspect"].into_iter().chain(ids.lines()))?;
        let all: Vec<Value> =
            serde_json::from_str(&all).map_err(|why| Error::Program(why.to_string()))?;
        for container in all.into_iter().map(Container) {
            let Some(verb) = container.remedy(self, &table) else {
                continue;
            };
            let name = text(&container.0["Name"]);
            match self.call([verb, text(&container.0["Id"])]) {
                Ok(_) => tracing::info!(name, verb, "revived a container whose dfs mount is back"),
                Err(why) => _ = failures.insert(format!("cannot {verb} {name}: {why}")),
            }
        }
        Ok(failures)
    }

    async fn watch(self) {
        let mut logged = BTreeSet::new();
        loop {
            let looked = spawn_blocking(move || self.look())
                .await
                .expect("a panic aborts");
            let failures =
                looked.unwrap_or_else(|why| [format!("cannot list the containers: {why}")].into());
            failures
                .difference(&logged)
                .for_each(|failure| tracing::warn!(engine = ?self, ?failure));
            logged = failures;
            sleep(INTERVAL).await;
        }
    }
}

/// Describes each local volume of Docker that has one of these names.
pub(super) fn hidden_volumes(names: &BTreeSet<String>) -> Vec<String> {
    let list = || {
        Engine::Docker
            .call(["volume", "ls", "--format={{.Driver}} {{.Name}}"])
            .ok()
    };
    let all = Path::new(Engine::Docker.sign())
        .exists()
        .then(list)
        .flatten()
        .unwrap_or_default();
    let local = all.lines().filter_map(|line| line.strip_prefix("local "));
    let describe = |name| {
        format!(
            "Docker's local volume {name} hides the one in dfs: save its files, and run `docker volume rm {name}`"
        )
    };
    local
        .filter(|name| names.contains(*name))
        .map(describe)
        .collect()
}

/// Runs until a signal ends the process.
pub(super) async fn run() -> Result<(), Failure> {
    tokio::join!(Engine::Docker.watch(), Engine::Podman.watch());
    Ok(())
}
