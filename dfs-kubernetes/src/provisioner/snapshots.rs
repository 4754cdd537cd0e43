//! Answers each VolumeSnapshotContent with a clone in a hidden directory, which claims clone again.
//!
//! The snapshot controller of Kubernetes makes these objects, and protects their sources meanwhile.

use super::{
    state::{Provisioner, REMOVING, list},
    terms::{self, Terms},
};
use crate::error::{Error, refuse};
use dfs_proto::name::Name;
use k8s_openapi::api::core::v1::PersistentVolumeClaim as Claim;
use kube::{
    Api, Resource, ResourceExt,
    api::{ApiResource, DynamicObject, GroupVersionKind, Patch},
};
use serde_json::{Value, json};

/// Keeps a content until its driver has removed the snapshot.
const PROTECTION: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";

/// The controller's mark on a content whose VolumeSnapshot is being deleted.
const RELEASED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";

/// No volume's name begins like this, so the deletion of a content cannot remove a volume.
const PREFIX: &str = ".snapshot.";

fn resource(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        "snapshot.storage.k8s.io",
        "v1",
        kind,
    ))
}

pub(super) fn content_kind() -> ApiResource {
    resource("VolumeSnapshotContent")
}

fn text<'a>(object: &'a DynamicObject, pointer: &str) -> Option<&'a str> {
    object.data.pointer(pointer)?.as_str()
}

/// The directory of a content: the one that it names, or its own.
fn directory(content: &DynamicObject) -> Result<Name, Error> {
    let of = |field| text(content, &format!("/spec/volumeSnapshotRef/{field}")).unwrap_or_default();
    match text(content, "/spec/source/snapshotHandle") {
        Some(handle) if handle.starts_with(PREFIX) => Ok(Name::new(handle.as_bytes())?),
        Some(_) => refuse(format!(
            "snapshotHandle must begin with {PREFIX:?}; `dfs ls` lists these directories"
        )),
        None => {
            let prefix = format!("{PREFIX}{}", of("namespace"));
            terms::directory(&prefix, of("name"), &content.uid().unwrap_or_default())
        }
    }
}

impl Provisioner {
    fn contents(&self) -> Api<DynamicObject> {
        Api::all_with(self.client.clone(), &content_kind())
    }

    fn drives(&self, content: &DynamicObject) -> bool {
        text(content, "/spec/driver") == Some(&self.name)
    }

    pub(super) async fn settle_content(&self, seen: &DynamicObject) -> Result<(), Error> {
        let is_settled = |one: &DynamicObject| {
            one.meta().deletion_timestamp.is_none() && one.data["status"]["readyToUse"] == true
        };
        if !self.drives(seen) || is_settled(seen) {
            return Ok(());
        }
        // The watch may lag behind this process's own changes.
        let present = self.contents().get_opt(&seen.name_any()).await?;
        let Some(content) = present.filter(|one| self.drives(one) && !is_settled(one)) else {
            return Ok(());
        };
        self.lock.fsync().await?;
        if content.meta().deletion_timestamp.is_some() {
            return self.remove_content(&content).await;
        }
        // Without the finalizer, a deletion would leave the directory. Its addition causes another call.
        if text(&content, "/spec/source/volumeHandle").is_some()
            && !content.finalizers().contains(&PROTECTION.to_owned())
        {
            let finalizers = [content.finalizers(), &[PROTECTION.to_owned()]].concat();
            return self.set_finalizers(&content, &finalizers).await;
        }
        let taken = self.take(&content).await;
        let status = match &taken {
            Ok(status) => status.clone(),
            // The controller copies the message to the VolumeSnapshot.
            Err(why) => json!({ "readyToUse": false, "error": { "message": why.to_string() } }),
        };
        let change = Patch::Merge(json!({ "status": status }));
        self.contents()
            .patch_status(&content.name_any(), &Default::default(), &change)
            .await?;
        taken.map(drop)
    }

    /// Makes or finds the directory, and returns the content's status.
    async fn take(&self, content: &DynamicObject) -> Result<Value, Error> {
        let name = directory(content)?;
        if let Some(handle) = text(content, "/spec/source/volumeHandle")
            && self.directories.describe(&name).await?.is_none()
        {
            let api = self.volumes();
            let volumes = list(&api, |one| {
                let csi = one.spec.as_ref().and_then(|spec| spec.csi.as_ref());
                self.handle(one).is_some() && csi.is_some_and(|csi| csi.volume_handle == handle)
            });
            let mut volumes = volumes.await?;
            let Some(volume) = volumes
                .pop()
                .filter(|one| !one.annotations().contains_key(REMOVING))
            else {
                return refuse("its volume is deleted; `dfs undo` restores that");
            };
            let Some(source) = self
                .handle(&volume)
                .and_then(|handle| Name::new(handle.as_bytes()).ok())
            else {
                return refuse(
                    "only a volume directly below this driver's subtree has snapshots; use `dfs clone`",
                );
            };
            let size = volume
                .spec
                .and_then(|spec| spec.capacity?.remove("storage"));
            let size = terms::quantity(&size.unwrap_or_default().0)?;
            self.directories
                .make(&name, size, &Terms::default(), Some((source, None)))
                .await?;
            tracing::info!(%name, "created a snapshot");
        }
        let Some((size, time)) = self.directories.describe(&name).await? else {
            return refuse(format!(
                "there is no directory {name} with a quota; correct snapshotHandle"
            ));
        };
        let nanos = time
            .seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(time.nanos.into());
        Ok(json!({
            "snapshotHandle": name.to_string(), "creationTime": nanos, "restoreSize": size,
            "readyToUse": true, "error": null,
        }))
    }

    async fn set_finalizers(
        &self,
        content: &DynamicObject,
        finalizers: &[String],
    ) -> Result<(), Error> {
        let metadata =
            json!({ "finalizers": finalizers, "resourceVersion": content.resource_version() });
        let change = Patch::Merge(json!({ "metadata": metadata }));
        Ok(self
            .contents()
            .patch(&content.name_any(), &Default::default(), &change)
            .await
            .map(drop)?)
    }

    /// Removes the directory once no VolumeSnapshot and no other content needs it.
    async fn remove_content(&self, content: &DynamicObject) -> Result<(), Error> {
        let is_bound =
            text(content, "/spec/volumeSnapshotRef/uid").is_some_and(|uid| !uid.is_empty());
        let (own, others): (Vec<_>, Vec<_>) = content
            .finalizers()
            .iter()
            .cloned()
            .partition(|one| one == PROTECTION);
        if own.is_empty() || is_bound && !content.annotations().contains_key(RELEASED) {
            return Ok(());
        }
        if let Ok(name) = directory(content)
            && text(content, "/spec/deletionPolicy") == Some("Delete")
        {
            let shares = |one: &DynamicObject| {
                one.meta().deletion_timestamp.is_none()
                    && self.drives(one)
                    && directory(one).is_ok_and(|its| its == name)
            };
            if list(&self.contents(), shares).await?.is_empty() {
                self.directories.discard(&name).await?;
                tracing::info!(%name, "removed a snapshot");
            }
        }
        self.set_finalizers(content, &others).await
    }

    /// The directory of the VolumeSnapshot that a claim of this size restores.
    pub(super) async fn snapshot_for(
        &self,
        claim: &Claim,
        named: &str,
        size: u64,
    ) -> Result<Name, Error> {
        let namespace = claim.namespace().unwrap_or_default();
        let api = Api::<DynamicObject>::namespaced_with(
            self.client.clone(),
            &namespace,
            &resource("VolumeSnapshot"),
        );
        let Some(snapshot) = api.get_opt(named).await? else {
            return refuse(format!(
                "this namespace has no VolumeSnapshot {named}; correct dataSource"
            ));
        };
        let content = match text(&snapshot, "/status/boundVolumeSnapshotContentName") {
            Some(bound) => self.contents().get_opt(bound).await?,
            None => None,
        };
        // Only the content proves the binding, which keeps a snapshot within its namespace.
        let is_usable = |content: &DynamicObject| {
            text(content, "/spec/volumeSnapshotRef/uid") == snapshot.uid().as_deref()
                && content.data["status"]["readyToUse"] == true
                && !content.annotations().contains_key(RELEASED)
        };
        match content.filter(is_usable) {
            None => Err(Error::Missing(format!(
                "the VolumeSnapshot {named} is not ready; see its events"
            ))),
            Some(content) if !self.drives(&content) => refuse(format!(
                "the VolumeSnapshot {named} belongs to another driver; use that driver's class"
            )),
            Some(content) => match content.data["status"]["restoreSize"].as_u64() {
                Some(least) if least > size => refuse(format!(
                    "create the claim again with the size of its source, {least}, or more"
                )),
                _ => directory(&content),
            },
        }
    }
}
