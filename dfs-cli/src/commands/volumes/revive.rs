//! Starts the containers that have failed for lack of a dfs mount, once that mount answers.
//!
//! Neither engine repeats a failed start, and a bind of a mount that has ended stays dead. Holding an
//! engine back would stop the machine's other containers too.

use super::{
    enable,
    engine::{Container, Engine, output, text},
    error::Error,
    plugin::saved_names,
    settings::{self, SOCKET},
    store::Store,
    uses::Pending,
};
use crate::shared::{
    failure::Failure,
    mounts::{self, Mount},
};
use chrono::DateTime;
use dfs_proto::volume::Force;
use nix::{
    errno::Errno,
    sys::statfs::{FUSE_SUPER_MAGIC, statfs},
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};
use tokio::{task::spawn_blocking, time::sleep};

/// The pause between two looks at the containers.
const INTERVAL: Duration = Duration::from_secs(10);

/// After so many failed starts in a row beside a mount that answers, the cause is not dfs.
const ATTEMPTS_MAX: u32 = 30;

impl Container {
    /// Each of its mounts that dfs provides, with a path of the host on the same dfs mount.
    fn dfs_mounts(&self, table: &[Mount]) -> Vec<(&Value, PathBuf)> {
        let point = |mount: &Value| match text(&mount["Driver"]) {
            "dfs" => settings::directory().ok(),
            _ => {
                let source = Path::new(text(&mount["Source"]));
                let (found, _) = mounts::enter(source, table, |at| fs::read_link(at).ok())?;
                Some(found.point.clone())
            }
        };
        self.mounts()
            .filter_map(|mount| Some((mount, point(mount)?)))
            .collect()
    }

    /// Whether it needs the namespaces of another container, and so fails to start without that one.
    fn joins(&self, other: &Container) -> bool {
        let modes =
            ["NetworkMode", "PidMode", "IpcMode"].map(|key| text(&self.facts["HostConfig"][key]));
        let mut joined = modes
            .iter()
            .filter_map(|mode| mode.strip_prefix("container:"));
        joined.any(|one| other.id().starts_with(one) || other.name() == one)
    }

    /// Whether it has a mount that has ended, or the bare directory in place of the mount at `point`.
    fn has_lost(&self, mount: &Value, point: &Path) -> bool {
        let (pid, inside) = (&self.facts["State"]["Pid"], text(&mount["Destination"]));
        match statfs(&*format!("/proc/{pid}/root/{inside}")) {
            Ok(found) => {
                found.filesystem_type() != FUSE_SUPER_MAGIC
                    && point == Path::new(text(&mount["Source"]))
            }
            Err(errno) => errno == Errno::ENOTCONN,
        }
    }

    /// Whether its last start has failed. One that has never run is left to its user.
    fn has_failed(&self) -> bool {
        // Some versions of Podman never clear the error.
        let is_stopped = self.facts["State"]["StoppedByUser"] == true;
        self.state("Status") == "exited" && !self.state("Error").is_empty() && !is_stopped
    }

    /// Whether Podman has not started it in this boot, although its unit has tried. Podman records no error.
    fn has_missed_boot(&self) -> bool {
        let started = DateTime::parse_from_rfc3339(self.state("StartedAt"));
        let boot = fs::metadata(Engine::Podman.sign()).map_or(0, |sign| sign.mtime());
        let mut unit = Command::new("systemctl");
        let unit = unit.args(["show", "--value", "-p", "ExecMainStatus", "podman-restart"]);
        self.policy() == "always"
            && started.is_ok_and(|started| (1..boot).contains(&started.timestamp()))
            && output(unit).is_ok_and(|code| code != "0")
    }

    /// The command that it needs, if its dfs mounts answer.
    fn remedy(&self, all: &[Container], table: &[Mount]) -> Option<&'static str> {
        let own = self.dfs_mounts(table);
        let has_lost = || own.iter().any(|(mount, point)| self.has_lost(mount, point));
        let joined = all.iter().filter(|other| self.joins(other));
        let needed = [
            own.clone(),
            joined.flat_map(|other| other.dfs_mounts(table)).collect(),
        ]
        .concat();
        let (restarts, is_task) = (self.restarts(), self.is_task());
        let verb = match self.state("Status") {
            _ if needed.is_empty() || self.is_evicted() => return None,
            "running" if is_task && has_lost() => "stop",
            "running" if restarts && has_lost() => "restart",
            "running" => return None,
            _ if restarts && self.has_failed() => "start",
            _ if self.engine == Engine::Podman && self.has_missed_boot() => "start",
            _ => return None,
        };
        needed
            .iter()
            .all(|(_, point)| statfs(point).is_ok())
            .then_some(verb)
    }

    /// Claims its volumes first, because Podman restarts a container without a call to the plugin.
    fn revive(&self, verb: &str) -> Result<(), Error> {
        let mut claims = Vec::new();
        for name in self.volumes("dfs") {
            let directory = settings::directory().map_err(|why| Error::Program(why.to_string()))?;
            let store = Store::at(directory);
            if store.has_moved(name)? {
                return self.evict(name);
            }
            claims.push(Pending::begin(name, "revival")?);
            store.await_claim(name, Force::IfSilent)?;
        }
        self.engine.call([verb, self.id()])?;
        tracing::info!(
            name = self.name(),
            verb,
            "revived a container whose dfs mount is back"
        );
        Ok(())
    }
}

/// The memory of one engine's looks.
#[derive(Default)]
struct Watch {
    /// The failed attempts of each container that is due.
    attempts: BTreeMap<String, u32>,
    logged: BTreeSet<String>,
}

impl Watch {
    /// Revives the containers that are due, and returns the failures.
    fn look(&mut self, engine: Engine) -> Result<BTreeSet<String>, Error> {
        let (table, mut failures) = (mounts::all()?, BTreeSet::new());
        let earlier = std::mem::take(&mut self.attempts);
        if !engine.sign().exists() || table.iter().all(|one| one.master.is_none()) {
            return Ok(failures);
        }
        let all = engine.containers()?;
        if engine == Engine::Docker && Path::new(SOCKET).exists() {
            failures.extend(enable::hidden_volumes(&saved_names(), &all));
        }
        for (container, verb) in all
            .iter()
            .filter_map(|one| Some((one, one.remedy(&all, &table)?)))
        {
            let attempts = earlier.get(container.id()).copied().unwrap_or(0);
            match (attempts < ATTEMPTS_MAX).then(|| container.revive(verb)) {
                Some(Ok(())) => continue,
                Some(Err(why)) => {
                    _ = failures.insert(format!("cannot {verb} {}: {why}", container.name()))
                }
                None => {}
            }
            self.attempts
                .insert(container.id().to_owned(), attempts.saturating_add(1));
        }
        Ok(failures)
    }
}

async fn watch(engine: Engine) {
    let mut watch = Watch::default();
    loop {
        let look = spawn_blocking(move || {
            let looked = watch.look(engine);
            let failures =
                looked.unwrap_or_else(|why| [format!("cannot list the containers: {why}")].into());
            failures
                .difference(&watch.logged)
                .for_each(|failure| tracing::warn!(?engine, ?failure));
            Watch {
                logged: failures,
                ..watch
            }
        });
        watch = look.await.expect("a panic aborts");
        sleep(INTERVAL).await;
    }
}

/// Runs until a signal ends the process.
pub(super) async fn run() -> Result<(), Failure> {
    tokio::join!(watch(Engine::Docker), watch(Engine::Podman));
    Ok(())
}
