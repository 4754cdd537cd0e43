//! Asks Docker and Podman about their containers and volumes, through their commands.

use super::error::Error;
use dfs_host::{folder, paths};
use dfs_trust::{Credentials, Role};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs,
    io::Write,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Engine {
    Docker,
    Podman,
}

/// The output of `inspect` for one container.
pub(super) struct Container {
    pub(super) engine: Engine,
    pub(super) facts: Value,
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Engine {
    pub(super) const ALL: [Engine; 2] = [Engine::Docker, Engine::Podman];

    pub(super) fn program(self) -> &'static str {
        match self {
            Engine::Docker => "docker",
            Engine::Podman => "podman",
        }
    }

    /// A file that exists once the engine has run in this boot.
    pub(super) fn sign(self) -> PathBuf {
        paths::rooted(match self {
            Engine::Docker => "/run/docker.pid",
            Engine::Podman => "/run/libpod/alive",
        })
    }

    /// The engines that may be called. A call would start a stopped Docker.
    pub(super) fn running() -> impl Iterator<Item = Engine> {
        Engine::ALL.into_iter().filter(|one| one.sign().exists())
    }

    pub(super) fn call<'a>(
        self,
        words: impl IntoIterator<Item = &'a str>,
    ) -> Result<String, Error> {
        let local = match self {
            Engine::Docker => "--context=default",
            Engine::Podman => "--remote=false",
        };
        output(Command::new(self.program()).arg(local).args(words))
    }

    fn inspect<'a>(
        self,
        kind: &'a str,
        names: impl Iterator<Item = &'a str>,
    ) -> Result<Vec<Value>, Error> {
        let all = self.call([kind, "inspect", "--"].into_iter().chain(names))?;
        serde_json::from_str(&all).map_err(|why| Error::Program(why.to_string()))
    }

    pub(super) fn volume(self, name: &str) -> Option<Value> {
        self.inspect("volume", [name].into_iter()).ok()?.pop()
    }

    pub(super) fn containers(self) -> Result<Vec<Container>, Error> {
        let ids = self.call(["ps", "--all", "--quiet"])?;
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let all = self.inspect("container", ids.lines())?.into_iter();
        Ok(all
            .map(|facts| Container {
                engine: self,
                facts,
            })
            .collect())
    }
}

impl Container {
    pub(super) fn id(&self) -> &str {
        text(&self.facts["Id"])
    }

    pub(super) fn name(&self) -> &str {
        text(&self.facts["Name"]).trim_start_matches('/')
    }

    pub(super) fn state(&self, key: &str) -> &str {
        text(&self.facts["State"][key])
    }

    pub(super) fn label(&self, key: &str) -> &str {
        text(&self.facts["Config"]["Labels"][key])
    }

    pub(super) fn is_running(&self) -> bool {
        ["running", "restarting", "paused", "stopping"].contains(&self.state("Status"))
    }

    /// Swarm replaces a task that has stopped, and never starts it again.
    pub(super) fn is_task(&self) -> bool {
        !self.label("com.docker.swarm.task.id").is_empty()
    }

    pub(super) fn may_run(&self) -> bool {
        !(self.is_task() && self.state("Status") == "exited")
    }

    pub(super) fn policy(&self) -> &str {
        text(&self.facts["HostConfig"]["RestartPolicy"]["Name"])
    }

    pub(super) fn restarts(&self) -> bool {
        !["", "no"].contains(&self.policy())
    }

    fn set_policy(&self, policy: &str) -> Result<(), Error> {
        self.engine
            .call(["update", "--restart", policy, self.id()])
            .map(drop)
    }

    pub(super) fn mounts(&self) -> impl Iterator<Item = &Value> {
        self.facts["Mounts"].as_array().into_iter().flatten()
    }

    /// The names of its volumes with this driver.
    pub(super) fn volumes(&self, driver: &str) -> BTreeSet<&str> {
        let own = self.mounts().filter(|mount| mount["Driver"] == driver);
        own.map(|mount| text(&mount["Name"])).collect()
    }

    fn eviction(&self) -> PathBuf {
        evictions(self.engine).join(self.id())
    }

    /// The time of its last start before an eviction, and its restart policy then.
    fn evicted(&self) -> Option<(String, String)> {
        serde_json::from_slice(&fs::read(self.eviction()).ok()?).ok()
    }

    /// Whether one of its volumes has moved to another machine since its last start.
    pub(super) fn is_evicted(&self) -> bool {
        self.evicted()
            .is_some_and(|(start, _)| start == self.state("StartedAt"))
    }

    /// Stops a container whose volume has moved, so that only its user starts it again (V7).
    pub(super) fn evict(&self, volume: &str) -> Result<(), Error> {
        if !self.is_evicted() {
            let retries = self.facts["HostConfig"]["RestartPolicy"]["MaximumRetryCount"].as_u64();
            let retries = retries
                .filter(|count| *count > 0)
                .map(|count| format!(":{count}"));
            let policy = match self.evicted() {
                Some((_, suspended)) if !self.restarts() => suspended,
                _ => format!("{}{}", self.policy(), retries.unwrap_or_default()),
            };
            let home = evictions(self.engine);
            folder::create(&home)?;
            let mut record = folder::create_file(&self.eviction())?;
            write!(record, "{}", json!([self.state("StartedAt"), policy]))?;
            record.sync_all()?;
            fs::File::open(home)?.sync_all()?;
            let container = self.name();
            tracing::warn!(
                container,
                volume,
                "a container has lost its volume to another machine, and stays stopped"
            );
        }
        if self.is_running() {
            // Until its end, a database answers from its outdated memory.
            self.engine.call(["stop", "-t", "1", self.id()])?;
        }
        match (self.restarts().then(|| self.set_policy("no")), self.engine) {
            // Podman can change a policy only from version 5.1 on.
            (None, _) | (_, Engine::Podman) => Ok(()),
            (Some(suspended), Engine::Docker) => suspended,
        }
    }
}

fn evictions(engine: Engine) -> PathBuf {
    paths::state().join("volumes").join(engine.program())
}

/// Forgets the evicted containers that are removed, and those that run again get their restart policy back.
pub(super) fn end_evictions(engine: Engine, all: &[Container]) -> Result<(), Error> {
    for record in crate::shared::listing::try_entries(&evictions(engine))? {
        if let Some(container) = all.iter().find(|one| one.eviction() == record) {
            match container.evicted() {
                Some((start, _)) if start == container.state("StartedAt") => continue,
                Some((_, policy))
                    if !container.restarts() && !policy.is_empty() && policy != "no" =>
                {
                    container.set_policy(&policy)?;
                }
                _ => {}
            }
        }
        fs::remove_file(record)?;
    }
    Ok(())
}

/// Whether this machine has an administrator's identity.
pub(super) fn is_admin() -> bool {
    matches!(
        Credentials::load(&paths::identity(Role::Admin)),
        Ok(Some(_))
    )
}

/// This program, which finds the cluster by its directory.
pub(super) fn dfs(directory: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("dfs").current_dir(directory);
    command
}

/// Removes a tree, if it exists. `dfs undo` takes back one process of `rm` as a whole.
pub(super) fn remove_tree(path: &Path) -> Result<(), Error> {
    output(
        Command::new("rm")
            .args(["-rf", "--one-file-system"])
            .arg(path),
    )
    .map(drop)
}

/// Returns a program's output, or its message.
pub(super) fn output(command: &mut Command) -> Result<String, Error> {
    output_for(command, Stdio::null())
}

pub(super) fn output_for(command: &mut Command, input: Stdio) -> Result<String, Error> {
    // With these variables, Podman would leave its containers in this service's control group.
    let command = command
        .env_remove("INVOCATION_ID")
        .env_remove("NOTIFY_SOCKET");
    let output = command.stdin(input).output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(Error::Program(text(&output.stderr))),
    }
}
