//! Makes a node's folder a machine of the cluster: it founds the file system, or joins it (K12).
//!
//! Each token admits one machine and is deleted at once, so Kubernetes holds no lasting key of the cluster.

use crate::{
    child::dfs,
    cluster,
    error::{Error, refuse},
};
use dfs_host::{paths, settings::SettingsFile};
use dfs_trust::Role;
use k8s_openapi::{
    ByteString,
    api::core::v1::{ConfigMap, Secret},
};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, Patch},
};
use nix::{
    sys::{
        signal::{Signal, kill},
        wait::waitpid,
    },
    unistd::Pid,
};
use serde_json::{Value, json};
use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};
use tokio::task::spawn_blocking;

/// The ConfigMap with the file system's id and members. Helm does not own it, so it outlasts the release.
const RECORD: &str = "dfs-filesystem";

#[derive(Debug, Clone, clap::Args)]
#[group(id = "place")]
pub(super) struct Place {
    /// This node's name
    #[arg(long, env = "DFS_NODE")]
    pub(super) node: String,
    /// This node's IP address
    #[arg(long, env = "DFS_ADDRESS")]
    address: IpAddr,
    /// The nodes with servers; the first ones get masters
    #[arg(long, value_delimiter = ',', required = true)]
    nodes: Vec<String>,
    /// The number of masters
    #[arg(long)]
    pub(super) masters: usize,
    /// The port of the first node's master; each further node adds 1, and a minion 100
    #[arg(long)]
    port: u16,
    /// Folders for the minion's blocks [default: one beside the master's]
    #[arg(long, value_delimiter = ',')]
    disks: Vec<String>,
}

pub(super) fn settings(name: &str) -> Result<SettingsFile, Error> {
    Ok(SettingsFile::open(
        &paths::settings().join(format!("{name}.toml")),
    )?)
}

/// Points the minion and the command `dfs` at these masters.
pub(super) fn direct(masters: &[String]) -> Result<(), Error> {
    for name in ["minion", "mount"] {
        let mut file = settings(name)?;
        if file.list("master") != masters {
            file.set("master", masters.to_vec());
            file.save()?;
        }
    }
    Ok(())
}

fn joined() -> PathBuf {
    paths::settings().join("joined")
}

pub(super) fn has_joined() -> bool {
    joined().exists()
}

pub(super) async fn record_members(client: &Client, names: &str) -> Result<(), Error> {
    let records = Api::<ConfigMap>::default_namespaced(client.clone());
    let change = Patch::Merge(json!({ "data": { "members": names } }));
    Ok(records
        .patch(RECORD, &Default::default(), &change)
        .await
        .map(drop)?)
}

/// Stops the daemons that `dfs init` and `dfs join` leave in the background. This process has adopted them.
async fn stop_detached() -> Result<(), Error> {
    for name in ["minion", "master"] {
        let file = paths::run().join(format!("{name}.pid"));
        let noted = fs::read_to_string(&file).unwrap_or_default();
        if let Ok(pid) = noted.trim().parse().map(Pid::from_raw) {
            let _ = spawn_blocking(move || {
                kill(pid, Signal::SIGTERM).and_then(|()| waitpid(pid, None))
            })
            .await?;
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

impl Place {
    fn position(&self) -> Result<usize, Error> {
        let found = self.nodes.iter().position(|name| *name == self.node);
        found.map_or_else(|| refuse(format!("servers.nodes lacks {}", self.node)), Ok)
    }

    /// Writes this node's addresses into the settings, and returns the master's. A port never changes.
    fn configure(&self) -> Result<String, Error> {
        let any = match self.address {
            IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        let (mut master, mut minion) = (settings("master")?, settings("minion")?);
        let first = self
            .port
            .saturating_add(u16::try_from(self.position()?).unwrap_or(u16::MAX));
        for (file, fresh) in [
            (&mut master, first),
            (&mut minion, first.saturating_add(100)),
        ] {
            let known = file
                .get("advertise")
                .and_then(|at| at.parse::<SocketAddr>().ok());
            let port = known.map_or(fresh, |at| at.port());
            file.set("advertise", SocketAddr::new(self.address, port).to_string());
            file.set("listen", SocketAddr::new(any, port).to_string());
        }
        minion.set("host", self.node.clone());
        if !self.disks.is_empty() {
            // A folder with blocks stays: `dfs disk remove` gives it up.
            let mut folders = minion.list("data");
            if folders.is_empty() && paths::minion_data().join("marker").exists() {
                folders.push(paths::minion_data().display().to_string());
            }
            folders.extend(Vec::from_iter(
                self.disks
                    .iter()
                    .filter(|new| !folders.contains(new))
                    .cloned(),
            ));
            minion.set("data", folders);
        }
        master.save().and_then(|()| minion.save())?;
        Ok(master.get("advertise").unwrap_or_default())
    }

    /// Whether no node has data, and no earlier file system is known.
    async fn may_found(&self, tokens: &Tokens, records: &Api<ConfigMap>) -> Result<bool, Error> {
        if self.position()? != 0 {
            return Ok(false);
        }
        for other in &self.nodes[1..] {
            if !tokens.is_asking(other).await? {
                return Ok(false);
            }
        }
        Ok(records.get_opt(RECORD).await?.is_none()
            && tokens.0.get_opt("dfs-node").await?.is_none())
    }

    async fn join(&self, tokens: &Tokens, role: &str) -> Result<(), Error> {
        stop_detached().await?;
        let Some(token) = tokens.ask(&self.node, role).await? else {
            return refuse(format!(
                "this node has no data, and waits for an invitation. That needs a majority of the masters, or for \
                 a new file system, empty folders on all nodes, no ConfigMap {RECORD} and no Secret dfs-node"
            ));
        };
        let host = self.address.to_string();
        dfs(&["join", "-", "--no-mount", "--advertise", &host], &token)
            .await
            .map(drop)
    }

    /// Makes one attempt. Each step can be repeated.
    pub(super) async fn admit(&self, client: &Client) -> Result<(), Error> {
        let (tokens, records) = (
            Tokens::new(client.clone()),
            Api::default_namespaced(client.clone()),
        );
        let own = self.configure()?;
        if !has_joined() {
            if self.may_found(&tokens, &records).await? {
                // The output contains tokens, which must stay out of the log.
                let host = self.address.to_string();
                dfs(
                    &["init", "--no-mount", "--masters", "1", "--advertise", &host],
                    "",
                )
                .await?;
                direct(&[own])?;
            } else {
                self.join(
                    &tokens,
                    if self.position()? < self.masters {
                        "all"
                    } else {
                        "machine"
                    },
                )
                .await?;
            }
            dfs_trust::replace_file(&joined(), "", |_| Ok(()))?;
        }
        // Any of the pods can then run the administrator's commands.
        if cluster::filesystem(&paths::identity(Role::Admin)).is_none() {
            self.join(&tokens, "admin").await?;
        }
        stop_detached().await
    }

    /// Records the file system of this admitted machine.
    pub(super) async fn publish(&self, client: &Client) -> Result<(), Error> {
        let records = Api::<ConfigMap>::default_namespaced(client.clone());
        let own = cluster::filesystem(&paths::identity(Role::Minion)).unwrap_or_default();
        Tokens::new(client.clone()).withdraw(&self.node).await?;
        match records
            .get_opt(RECORD)
            .await?
            .and_then(|record| record.data?.remove("id"))
        {
            Some(id) if id == own => Ok(()),
            Some(id) => refuse(format!(
                "this node's folder belongs to the file system {own}, not to {id}: move it away, or correct servers.folder"
            )),
            None => {
                let record = json!({ "metadata": { "name": RECORD }, "data": { "id": own } });
                Ok(records
                    .create(&Default::default(), &serde_json::from_value(record)?)
                    .await
                    .map(drop)?)
            }
        }
    }
}

/// The label of a request. Its value is the role for `dfs invite`.
const ROLE: &str = "dfs/invite";

const PREFIX: &str = "dfs-invite.";

pub(super) struct Tokens(pub(super) Api<Secret>);

pub(super) fn field(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}

fn name(asker: &str) -> String {
    format!("{PREFIX}{asker}")
}

pub(super) fn asker(request: &Secret) -> String {
    request.name_any().trim_start_matches(PREFIX).to_owned()
}

impl Tokens {
    pub(super) fn new(client: Client) -> Tokens {
        Tokens(Api::default_namespaced(client))
    }

    /// Makes a request, or takes its answer.
    pub(super) async fn ask(&self, asker: &str, role: &str) -> Result<Option<String>, Error> {
        let Some(request) = self.0.get_opt(&name(asker)).await? else {
            let request = json!({ "metadata": { "name": name(asker), "labels": { ROLE: role } } });
            self.0
                .create(&Default::default(), &serde_json::from_value(request)?)
                .await?;
            return Ok(None);
        };
        let (token, is_meant) = (
            field(&request, "token"),
            request
                .labels()
                .get(ROLE)
                .is_some_and(|asked| asked == role),
        );
        if token.is_some() || !is_meant {
            self.withdraw(asker).await?;
        }
        Ok(token.filter(|_| is_meant))
    }

    async fn is_asking(&self, asker: &str) -> Result<bool, Error> {
        Ok(self.0.get_opt(&name(asker)).await?.is_some())
    }

    async fn withdraw(&self, asker: &str) -> Result<(), Error> {
        if self.is_asking(asker).await? {
            self.0.delete(&name(asker), &Default::default()).await?;
        }
        Ok(())
    }

    pub(super) async fn unanswered(&self) -> Result<Vec<(String, Secret)>, Error> {
        let all = self.0.list(&ListParams::default().labels(ROLE)).await?;
        let open = all
            .into_iter()
            .filter(|request| field(request, "token").is_none());
        Ok(open
            .map(|request| (request.labels()[ROLE].clone(), request))
            .collect())
    }

    /// Fails if another machine has answered first.
    pub(super) async fn answer(&self, role: &str, mut request: Secret) -> Result<(), Error> {
        let invited: Value =
            serde_json::from_str(&dfs(&["invite", "--json", "--", role], "").await?)?;
        let token = ByteString(invited["token"].as_str().unwrap_or_default().into());
        request.data = Some([("token".to_owned(), token)].into());
        Ok(self
            .0
            .replace(&request.name_any(), &Default::default(), &request)
            .await
            .map(drop)?)
    }
}
