//! Runs a node's master and minion, admits further nodes, and stops when the cluster can spare them.

use super::admission::{self, Place, Tokens, asker};
use crate::{
    child::{Child, dfs},
    cluster,
    error::{Error, refuse},
    probe,
};
use dfs_host::paths;
use futures::future::{join_all, select_all};
use kube::Client;
use serde_json::Value;
use std::{pin::pin, process::Command, time::Duration};
use tokio::time::{Instant, sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);

/// The interval between looks at the members of the cluster.
const GROUP_INTERVAL: Duration = Duration::from_secs(5);

/// The longest wait for a safe stop. When all pods end at once, the mounts flush meanwhile.
const STOP_WAIT: Duration = Duration::from_secs(30);

/// The time for announcing the stop.
const NOTICE_WAIT: Duration = Duration::from_secs(2);

const RETIRED: &str = "this machine is retired: remove it from servers.nodes, or empty its folders to make it join again";

#[derive(Debug, clap::Args)]
pub(crate) struct Machine {
    #[command(flatten)]
    place: Place,
}

fn start(name: &str) -> Result<Child, Error> {
    let file = paths::settings().join(format!("{name}.toml"));
    Child::spawn(
        Command::new(format!("dfs-{name}"))
            .arg("--config")
            .arg(file),
    )
}

async fn listed(command: &str) -> Result<Vec<Value>, Error> {
    Ok(serde_json::from_str(
        &dfs(&[command, "list", "--json"], "").await?,
    )?)
}

async fn status() -> Result<Value, Error> {
    Ok(serde_json::from_str(
        &dfs(&["status", "--json"], "").await?,
    )?)
}

/// The addresses of the masters that vote.
async fn voters() -> Result<Vec<String>, Error> {
    let mut masters = listed("master").await?;
    masters.retain(|one| one["role"] == "leader" || one["role"] == "follower");
    let mut addresses = Vec::from_iter(
        masters
            .iter()
            .flat_map(|one| one["address"].as_str().map(str::to_owned)),
    );
    addresses.sort();
    Ok(addresses)
}

/// Tells this machine's daemons the masters, and the chart the machines that it must not drop.
async fn note_members(client: &Client) -> Result<(), Error> {
    let mut machines = listed("machine").await?;
    machines.retain(|one| {
        one["addresses"]
            .as_array()
            .is_some_and(|all| !all.is_empty())
    });
    if let masters @ [_, _, ..] = &voters().await?[..] {
        admission::direct(masters)?;
    }
    let names = Vec::from_iter(machines.iter().flat_map(|one| one["name"].as_str()));
    admission::record_members(client, &names.join(",")).await
}

fn explained(error: &Error) -> String {
    match error.to_string() {
        why if why.contains(dfs_proto::wire::REVOKED) => RETIRED.to_owned(),
        why => why,
    }
}

/// Restarts each daemon that ends. Returns only if one cannot be started.
async fn supervise(daemons: &mut [(&str, Child)]) -> Result<(), Error> {
    loop {
        let (status, which, _) =
            select_all(daemons.iter().map(|(_, child)| child.ended.clone())).await;
        let (name, child) = &mut daemons[which];
        probe::fails(format!(
            "the {name} has ended ({status}); see this pod's log"
        ));
        sleep(INTERVAL * 2).await;
        *child = start(name)?;
    }
}

impl Machine {
    /// Fails until this machine serves, and has the copies that the next stop relies on.
    async fn require_caught_up(&self) -> Result<(), Error> {
        let machines = listed("machine").await?;
        let own = machines.iter().find(|one| one["name"] == *self.place.node);
        match own
            .and_then(|own| own["state"].as_str())
            .unwrap_or("unknown")
        {
            "up" | "draining" => {}
            state => return refuse(format!("this machine is {state}; see `dfs machine list`")),
        }
        let status = status().await?;
        let mut counts = status["endangered"]
            .as_array()
            .into_iter()
            .flatten()
            .skip(1);
        let lacks_copies = status["surveyed"] != true || counts.any(|count| *count != 0);
        // With a machine missing, the repair may never end. That machine holds up the rollout itself.
        let is_present = |one: &Value| {
            ["up", "idle", "draining"]
                .iter()
                .any(|state| one["state"] == *state)
        };
        match lacks_copies && machines.iter().all(is_present) {
            true => refuse("blocks lack copies; see `dfs status`"),
            false => Ok(()),
        }
    }

    async fn admit_others(&self, client: &Client) -> Result<(), Error> {
        let tokens = Tokens::new(client.clone());
        for (role, request) in tokens.unanswered().await? {
            let is_due = match role.as_str() {
                // The driver must learn the addresses of all masters.
                "admin" => voters().await?.len() >= self.place.masters,
                // An empty machine takes the place of its former self only once that counts as dead.
                _ => {
                    let (status, asker) = (status().await?, asker(&request));
                    let mut minions = status["minions"].as_array().into_iter().flatten();
                    minions.all(|one| one["host"] != asker || one["state"] == "dead")
                }
            };
            if is_due {
                tokens.answer(&role, request).await?;
            }
        }
        Ok(())
    }

    /// Returns only if the node's folder was emptied, which needs a new start.
    async fn attend(&self, client: &Client) -> Error {
        let (mut is_published, mut next_look) = (false, Instant::now());
        while admission::has_joined() {
            if !is_published {
                is_published = self
                    .place
                    .publish(client)
                    .await
                    .map_err(probe::waits)
                    .is_ok();
            } else if let Err(why) = self.admit_others(client).await {
                tracing::debug!("cannot invite a machine: {why}");
            }
            if is_published && probe::check().is_err() {
                self.require_caught_up()
                    .await
                    .map_or_else(|why| probe::waits(explained(&why)), |()| probe::ready());
            }
            if is_published && Instant::now() >= next_look {
                next_look = Instant::now() + GROUP_INTERVAL;
                match note_members(client).await {
                    // A shorter list of nodes removes the pod that is not ready.
                    Err(why) if explained(&why) == RETIRED => probe::waits(RETIRED),
                    Err(why) => tracing::debug!("cannot record the members: {why}"),
                    Ok(()) => {}
                }
            }
            sleep(INTERVAL).await;
        }
        Error::Refused("this node's folder was emptied; the pod starts again".to_owned())
    }

    pub(crate) async fn run(self, stop: impl Future) -> Result<(), Error> {
        let (mut stop, client) = (pin!(stop), cluster::kubernetes().await?);
        while let Err(why) = self.place.admit(&client).await {
            probe::waits(why);
            if timeout(INTERVAL, &mut stop).await.is_ok() {
                return Ok(());
            }
        }
        let mut daemons = vec![("minion", start("minion")?)];
        if paths::master_data().join("dfs-master").exists() {
            daemons.push(("master", start("master")?));
        }
        let leaving = async {
            stop.await;
            if !matches!(
                timeout(STOP_WAIT, dfs(&["machine", "can-stop", "--wait"], "")).await,
                Ok(Ok(_))
            ) {
                tracing::warn!("stopping although the cluster cannot spare this machine");
            }
            let _ = timeout(
                NOTICE_WAIT,
                dfs(&["machine", "away", "--at-shutdown", "--for", "10m"], ""),
            )
            .await;
        };
        let outcome = tokio::select! {
            failed = supervise(&mut daemons) => failed,
            failed = self.attend(&client) => Err(failed),
            () = leaving => Ok(()),
        };
        join_all(daemons.into_iter().map(|(_, child)| child.stop())).await;
        outcome
    }
}
