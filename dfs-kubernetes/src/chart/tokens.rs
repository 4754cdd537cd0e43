//! Passes join tokens through Secrets. A pod creates an empty one, and an admitted machine fills it.
//!
//! Each token admits one machine and is deleted at once, so Kubernetes holds no lasting key of the cluster.

use crate::{child::dfs, error::Error};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::{Api, Client, ResourceExt, api::ListParams};
use serde_json::{Value, json};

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

    pub(super) async fn is_asking(&self, asker: &str) -> Result<bool, Error> {
        Ok(self.0.get_opt(&name(asker)).await?.is_some())
    }

    pub(super) async fn withdraw(&self, asker: &str) -> Result<(), Error> {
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
