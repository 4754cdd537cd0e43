//! Removes the directory of a released volume, and only one that this driver has made (K8).

use super::{
    state::{Provisioner, REMOVING, is_kept, keeping, list, patch},
    terms,
};
use crate::error::{Error, refuse};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

fn phase(volume: &PersistentVolume) -> Option<&str> {
    volume.status.as_ref()?.phase.as_deref()
}

fn deletes(volume: &PersistentVolume) -> bool {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some("Delete")
}

pub(super) fn is_due(volume: &PersistentVolume) -> bool {
    phase(volume) == Some("Released") && deletes(volume)
}

fn is_leaving(volume: &PersistentVolume) -> bool {
    volume.meta().deletion_timestamp.is_some() && is_kept(volume) && phase(volume) != Some("Bound")
}

impl Provisioner {
    async fn require_no_clone(&self, volume: &PersistentVolume) -> Result<(), Error> {
        let source = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.claim_ref.clone())
            .unwrap_or_default();
        let claims = Api::<PersistentVolumeClaim>::namespaced(
            self.client.clone(),
            &source.namespace.unwrap_or_default(),
        );
        let is_clone = |claim: &PersistentVolumeClaim| {
            let pending = claim
                .spec
                .as_ref()
                .filter(|spec| spec.volume_name.is_none());
            let named = pending.and_then(|spec| spec.data_source_ref.as_ref());
            named.is_some_and(|named| {
                named.kind == "PersistentVolumeClaim" && Some(&named.name) == source.name.as_ref()
            })
        };
        match list(&claims, is_clone).await?.pop() {
            Some(clone) => refuse(format!(
                "the directory stays until its clone {} is bound or deleted",
                clone.name_any()
            )),
            None => Ok(()),
        }
    }

    /// Corrects or reports the terms of a volume that an administrator or an earlier build has written.
    async fn review(&self, volume: &PersistentVolume) -> Result<(), Error> {
        let spec = volume.spec.clone().unwrap_or_default();
        let modes = terms::writable_first(spec.access_modes.as_deref());
        if spec.access_modes.is_some_and(|written| written != modes) {
            patch(
                &self.volumes(),
                volume,
                json!({ "spec": { "accessModes": modes } }),
            )
            .await?;
        }
        terms::require_enforceable(spec.mount_options.as_deref())
    }

    pub(super) async fn settle_volume(&self, seen: &PersistentVolume) -> Result<(), Error> {
        if self.handle(seen).is_none() {
            return Ok(());
        }
        // A retained volume has no finalizer, so that it can be deleted without the driver.
        let is_to_keep = deletes(seen) && self.made(seen).is_some();
        if seen.meta().deletion_timestamp.is_none() && is_kept(seen) != is_to_keep {
            return patch(&self.volumes(), seen, keeping(is_to_keep)).await;
        }
        if !is_due(seen) && !is_leaving(seen) {
            return self.review(seen).await;
        }
        if is_due(seen)
            && let Some(name) = self.made(seen)
            && self.directories.find(&name).await?.is_some()
        {
            self.require_no_clone(seen).await?;
            if !seen.annotations().contains_key(REMOVING) {
                return patch(
                    &self.volumes(),
                    seen,
                    json!({ "metadata": { "annotations": { REMOVING: "true" } } }),
                )
                .await;
            }
            self.directories.take_snapshot().await?;
        }
        // The decision rests on the present state. A changed volume causes another call.
        let api = self.volumes();
        let all = list(&api, |one| self.handle(one).is_some()).await?;
        let Some(volume) = all.iter().find(|one| one.meta() == seen.meta()) else {
            return Ok(());
        };
        match self.made(volume).filter(|_| is_due(volume)) {
            Some(name) => {
                let top = |one| self.handle(one)?.split('/').next();
                if let Some(other) = all
                    .iter()
                    .find(|one| one.uid() != volume.uid() && top(one) == top(volume))
                {
                    return refuse(format!(
                        "the volume {} uses this directory too; delete that one, or give this one the policy Retain",
                        other.name_any()
                    ));
                }
                self.lock.fsync().await?;
                // No claim can bind it from now on. Its finalizer keeps it until the end.
                if volume.meta().deletion_timestamp.is_none() {
                    api.delete(&volume.name_any(), &Default::default()).await?;
                }
                self.directories.remove_tree(&name).await?;
                tracing::info!(%name, "removed a volume");
            }
            None if volume.meta().deletion_timestamp.is_some() => {}
            None => {
                return refuse(
                    "the directory stays, because it was not made for this claim; remove it and the volume by hand",
                );
            }
        }
        match is_kept(volume) {
            true => patch(&api, volume, keeping(false)).await,
            false => Ok(()),
        }
    }
}
