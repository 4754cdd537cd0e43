//! Removes the directory of a released volume, and only one that this driver has made (K8).

use super::state::{Provisioner, is_kept, keeping, patch};
use crate::error::{Error, refuse};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Resource, ResourceExt};

fn phase(volume: &PersistentVolume) -> Option<&str> {
    volume.status.as_ref()?.phase.as_deref()
}

fn is_due(volume: &PersistentVolume) -> bool {
    let policy = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    (phase(volume), policy) == (Some("Released"), Some("Delete"))
}

fn is_leaving(volume: &PersistentVolume) -> bool {
    volume.meta().deletion_timestamp.is_some() && is_kept(volume) && phase(volume) != Some("Bound")
}

impl Provisioner {
    pub(super) async fn settle_volume(&self, seen: &PersistentVolume) -> Result<(), Error> {
        if self.handle(seen).is_none() || !is_due(seen) && !is_leaving(seen) {
            return Ok(());
        }
        if is_due(seen)
            && let Some(name) = self.made(seen)
            && self.directories.find(&name).await?.is_some()
        {
            self.directories.take_snapshot().await?;
        }
        // The decision rests on the present state. A changed volume causes another call.
        let api = self.volumes();
        let all = api.list(&Default::default()).await?.items;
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
                self.directories.remove_tree(&name).await?;
                tracing::info!(%name, "removed a volume");
                if volume.meta().deletion_timestamp.is_none() {
                    api.delete(&volume.name_any(), &Default::default()).await?;
                }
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
