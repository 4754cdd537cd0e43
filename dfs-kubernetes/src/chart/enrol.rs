//! Runs `dfs kubernetes` with a short-lived administrator's identity, and stores its keys in Secrets.
//!
//! Helm does not own those Secrets, so they outlast the release.

use super::admission::{Tokens, field};
use crate::{
    child::{self, dfs},
    cluster,
    error::{Error, refuse},
};
use dfs_host::paths;
use dfs_proto::{service::TrustClient, wire::within};
use dfs_trust::{Credentials, KeyHash, Role};
use kube::{
    ResourceExt,
    api::{Patch, PatchParams},
};
use serde_json::json;
use std::{
    fs,
    path::{Path, PathBuf},
    pin::pin,
    process::Command,
    time::Duration,
};
use tokio::time::{sleep, timeout};

const PARTS: [&str; 2] = ["provisioner", "node"];

/// The annotation with the hash of the last redeemed token.
const REDEEMED: &str = "dfs/token";

/// The pauses after the first failure, and after many.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Enrolment {
    /// The driver's name
    #[arg(long)]
    name: String,
    /// The directory of all volumes
    #[arg(long)]
    below: Option<String>,
    /// A file with the output of `dfs invite admin` [default: ask the chart's own servers]
    #[arg(long)]
    token: Option<PathBuf>,
}

fn files() -> impl Iterator<Item = &'static str> {
    Credentials::FILES.into_iter().chain(["address"])
}

/// Stores an administrator's identity, unless an earlier attempt has.
async fn log_in(tokens: &Tokens, given: Option<&str>) -> Result<PathBuf, Error> {
    let folder = paths::personal_identity().unwrap_or_default();
    if cluster::filesystem(&folder).is_none() {
        let token = match given {
            Some(token) => token.to_owned(),
            None => loop {
                match tokens.ask("driver-enrolment", "admin").await? {
                    Some(token) => break token,
                    None => sleep(RETRY).await,
                }
            },
        };
        // Without root and DFS_ROOT, the command spends no other kind of token.
        let mut join = Command::new("dfs");
        let joined = child::output(
            join.args(["join", "-"])
                .env_remove("DFS_ROOT")
                .env("XDG_CONFIG_HOME", folder.with_file_name("")),
            &token,
        )
        .await;
        joined.or_else(|why| {
            refuse(format!(
                "the token must be new, and from `dfs invite admin`: {why}"
            ))
        })?;
    }
    Ok(folder)
}

async fn log_out(folder: &Path) -> Result<(), Error> {
    let keyring = dfs_host::identity::keyring(Some(folder), Role::Admin).map_err(Error::Refused)?;
    let masters = fs::read_to_string(folder.join("address"))?;
    let masters = Vec::from_iter(masters.trim().split(',').map(str::to_owned));
    let trust: TrustClient = cluster::reach(&masters, &keyring).await?;
    let own = Vec::from_iter(keyring.principal().map(|own| own.id));
    // The revocation may end the link before its answer.
    trust
        .retire(within(RETRY_MAX), own, false)
        .await
        .map_or(Ok(()), |answer| Ok(answer.map(drop)?))
}

impl Enrolment {
    /// Puts the keys of the Secrets where `dfs kubernetes` renews them.
    async fn restore(&self, tokens: &Tokens, home: &Path, filesystem: &str) -> Result<(), Error> {
        for part in PARTS {
            let (secret, folder) = (
                tokens.0.get_opt(&format!("dfs-{part}")).await?,
                home.join(part),
            );
            if let Some(secret) = secret.filter(|_| !folder.exists()) {
                fs::create_dir_all(&folder)?;
                for name in files() {
                    let text = field(&secret, name).unwrap_or_default();
                    std::io::Write::write_all(
                        &mut dfs_host::folder::create_file(&folder.join(name))?,
                        text.as_bytes(),
                    )?;
                }
            }
            if let Some(known) = cluster::filesystem(&folder).filter(|known| known != filesystem) {
                return Err(Error::Missing(format!(
                    "this driver serves the file system {known}, and the token is for {filesystem}: install a \
                     second driver with another name, in another namespace"
                )));
            }
        }
        Ok(())
    }

    async fn enrol(&self, tokens: &Tokens, filesystem: &str, digest: &str) -> Result<(), Error> {
        let home = paths::state().join(format!("kubernetes/{}-{filesystem}", self.name));
        self.restore(tokens, &home, filesystem).await?;
        let mut line = vec![
            "kubernetes",
            "--image",
            "none",
            "--no-secrets",
            "--name",
            &self.name,
        ];
        line.extend(self.below.iter().flat_map(|below| ["--below", below]));
        // The command would replace a loopback address by one of this node, which the token has not named.
        let known = paths::personal_identity()
            .unwrap_or_default()
            .join("address");
        if fs::read_to_string(known)?.starts_with("127.0.0.1:") {
            line.extend(["--advertise", "127.0.0.1"]);
        }
        dfs(&line, "").await?;
        for part in PARTS {
            let name = format!("dfs-{part}");
            let mut secret = json!({ "metadata": { "annotations": { REDEEMED: digest } } });
            for file in files() {
                secret["stringData"][file] = fs::read_to_string(home.join(part).join(file))?.into();
            }
            if tokens.0.get_opt(&name).await?.is_some() {
                tokens
                    .0
                    .patch(&name, &PatchParams::default(), &Patch::Merge(secret))
                    .await?;
            } else {
                secret["metadata"]["name"] = name.into();
                tokens
                    .0
                    .create(&Default::default(), &serde_json::from_value(secret)?)
                    .await?;
            }
        }
        Ok(())
    }

    async fn attempt(&self, tokens: &Tokens) -> Result<(), Error> {
        let given = self.token.as_ref().map(fs::read).transpose()?;
        let digest = KeyHash::of(given.as_deref().unwrap_or_default()).to_string();
        let stored = tokens.0.get_opt("dfs-node").await?;
        if given.is_some()
            && stored.is_some_and(|secret| secret.annotations().get(REDEEMED) == Some(&digest))
        {
            return Ok(());
        }
        let folder = log_in(
            tokens,
            given.as_deref().map(String::from_utf8_lossy).as_deref(),
        )
        .await?;
        let outcome = self
            .enrol(
                tokens,
                &cluster::filesystem(&folder).unwrap_or_default(),
                &digest,
            )
            .await;
        if let Ok(()) | Err(Error::Missing(_)) = outcome
            && let Err(why) = log_out(&folder).await
        {
            tracing::warn!(
                "this pod's admin identity may stay listed, but its key ends now: {why}"
            );
        }
        outcome
    }

    pub(crate) async fn run(self, stop: impl Future) -> Result<(), Error> {
        let (mut stop, tokens, mut pause) =
            (pin!(stop), Tokens::new(cluster::kubernetes().await?), RETRY);
        loop {
            let outcome = tokio::select! {
                outcome = self.attempt(&tokens) => outcome,
                _ = &mut stop => return refuse("stopped"),
            };
            match outcome {
                Ok(()) | Err(Error::Missing(_)) => return outcome,
                Err(why) => tracing::warn!("{why}"),
            }
            if timeout(pause, &mut stop).await.is_ok() {
                return refuse("stopped");
            }
            pause = (pause * 2).min(RETRY_MAX);
        }
    }
}
