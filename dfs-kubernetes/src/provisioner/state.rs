//! The provisioner's links to dfs and Kubernetes, and its marks on claims and volumes.

use super::{directories::Directories, terms};
use crate::error::Error;
use dfs_client::OpenFile;
use dfs_proto::name::Name;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, Patch, PatchParams},
    runtime::events::Recorder,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{fmt::Debug, sync::Arc};

/// Keeps a claim while its directory has no volume, and a volume until its directory is removed.
pub(super) const FINALIZER: &str = "dfs/directory";

/// Marks a volume whose directory may be partly removed. A removal sets it and then looks for clones; a
/// clone's claim exists before it looks for the mark. So one of them sees the other (K9).
pub(super) const REMOVING: &str = "dfs/removing";

pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// The objects in one answer of Kubernetes.
const PAGE: u32 = 500;

pub(super) struct Provisioner {
    /// The driver's name.
    pub(super) name: String,
    pub(super) client: Client,
    pub(super) events: Recorder,
    pub(super) directories: Directories,
    /// The locked file of the one provisioner that acts (K8).
    pub(super) lock: Arc<OpenFile>,
}

impl Provisioner {
    pub(super) fn volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.client.clone())
    }

    /// The directory of a volume, if this driver has made it for any claim.
    pub(super) fn once_made(&self, volume: &PersistentVolume) -> Option<Name> {
        let (handle, name) = (self.handle(volume)?, volume.name_any());
        let is_made = *volume.annotations().get(PROVISIONED_BY)? == self.name
            && handle.ends_with(name.strip_prefix("pvc-")?);
        Name::new(handle.as_bytes()).ok().filter(|_| is_made)
    }

    /// The handle of a volume of this driver.
    pub(super) fn handle<'a>(&self, volume: &'a PersistentVolume) -> Option<&'a str> {
        let csi = volume.spec.as_ref()?.csi.as_ref()?;
        (csi.driver == self.name)
            .then(|| csi.volume_handle.trim_start_matches("./").trim_matches('/'))
    }

    /// The directory of a volume, if this driver has made it for the claim that the volume names.
    pub(super) fn made(&self, volume: &PersistentVolume) -> Option<Name> {
        let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
        let name = terms::directory(
            claim.namespace.as_ref()?,
            claim.name.as_ref()?,
            claim.uid.as_ref()?,
        )
        .ok()?;
        (*volume.annotations().get(PROVISIONED_BY)? == self.name
            && self.handle(volume)?.as_bytes() == name.as_bytes())
        .then_some(name)
    }
}

/// Lists the present objects in pages, and returns those that `is_wanted` accepts.
pub(super) async fn list<K: Clone + DeserializeOwned + Debug>(
    api: &Api<K>,
    is_wanted: impl Fn(&K) -> bool,
) -> Result<Vec<K>, Error> {
    let (mut found, mut next) = (Vec::new(), ListParams::default().limit(PAGE));
    loop {
        let page = api.list(&next).await?;
        found.extend(page.items.into_iter().filter(&is_wanted));
        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => next = next.continue_token(&token),
            _ => return Ok(found),
        }
    }
}

pub(super) fn is_kept(object: &impl ResourceExt) -> bool {
    object.finalizers().iter().any(|one| one == FINALIZER)
}

pub(super) async fn patch<K: ResourceExt + Clone + DeserializeOwned + Debug>(
    api: &Api<K>,
    object: &K,
    mut change: Value,
) -> Result<(), Error> {
    // This fails for a later object of the same name.
    change["metadata"]["uid"] = json!(object.uid());
    Ok(api
        .patch(
            &object.name_any(),
            &PatchParams::default(),
            &Patch::Strategic(change),
        )
        .await
        .map(drop)?)
}

/// The patch that adds or removes the finalizer.
pub(super) fn keeping(is_kept: bool) -> Value {
    let key = if is_kept {
        "finalizers"
    } else {
        "$deleteFromPrimitiveList/finalizers"
    };
    json!({ "metadata": { key: [FINALIZER] } })
}
