//! Gives a new claim its volume, and a larger claim its quota.

use super::{
    directories::Source,
    released::is_due,
    state::{FINALIZER, PROVISIONED_BY, Provisioner, REMOVING, is_kept, keeping, list, patch},
    terms::{self, Terms},
};
use crate::error::{Error, refuse};
use dfs_proto::name::Name;
use k8s_openapi::{
    api::{
        core::v1::{PersistentVolume, PersistentVolumeClaim as Claim},
        storage::v1::StorageClass,
    },
    apimachinery::pkg::api::resource::Quantity,
};
use kube::{Api, Resource, ResourceExt, api::Patch};
use serde_json::json;

/// Kubernetes sets this annotation once a claim needs a new volume.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

fn request(claim: &Claim) -> Option<&Quantity> {
    claim
        .spec
        .as_ref()?
        .resources
        .as_ref()?
        .requests
        .as_ref()?
        .get("storage")
}

fn capacity(claim: &Claim) -> Option<&Quantity> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")
}

fn bytes(size: Option<&Quantity>) -> Result<u64, Error> {
    size.map_or(Ok(0), |size| terms::quantity(&size.0))
}

fn volume_name(claim: &Claim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

/// The request of a bound claim, if it exceeds the present size.
fn growth(claim: &Claim) -> Option<u64> {
    let (wanted, present) = (bytes(request(claim)).ok()?, bytes(capacity(claim)).ok()?);
    (0 < present && present < wanted).then_some(wanted)
}

impl Provisioner {
    pub(super) async fn settle_claim(&self, seen: &Claim) -> Result<(), Error> {
        let is_ours = |claim: &Claim| claim.annotations().get(PROVISIONER) == Some(&self.name);
        let is_new = is_ours(seen) && (volume_name(seen).is_none() || is_kept(seen));
        if !is_new && growth(seen).is_none() {
            return Ok(());
        }
        // The watch may lag behind this process's own changes.
        let namespace = seen.namespace().unwrap_or_default();
        let api = Api::<Claim>::namespaced(self.client.clone(), &namespace);
        let Some(claim) = api.get_opt(&seen.name_any()).await? else {
            return Ok(());
        };
        if !is_ours(&claim) {
            return self.enlarge(&api, &claim).await;
        }
        let uid = claim.uid().unwrap_or_default();
        let (name, volume) = (
            terms::directory(&namespace, &claim.name_any(), &uid)?,
            format!("pvc-{uid}"),
        );
        if volume_name(&claim) != Some(&volume) && self.volumes().get_opt(&volume).await?.is_none()
        {
            self.lock.fsync().await?;
            if claim.meta().deletion_timestamp.is_none() && volume_name(&claim).is_none() {
                self.provide(&api, &claim, &name, &volume).await?;
            } else if is_kept(&claim) {
                self.directories.discard(&name).await?;
            }
        }
        // The patch that adds the finalizer causes another call.
        if is_kept(&claim) {
            patch(&api, &claim, keeping(false)).await?;
        }
        self.enlarge(&api, &claim).await
    }

    async fn provide(
        &self,
        api: &Api<Claim>,
        claim: &Claim,
        name: &Name,
        volume: &str,
    ) -> Result<(), Error> {
        let spec = claim.spec.clone().unwrap_or_default();
        let legacy = claim
            .annotations()
            .get("volume.beta.kubernetes.io/storage-class")
            .cloned();
        let class = legacy.or(spec.storage_class_name).unwrap_or_default();
        let class = Api::<StorageClass>::all(self.client.clone())
            .get(&class)
            .await?;
        // An exported claim retains the annotation of its former driver.
        if class.provisioner != self.name {
            return Ok(());
        }
        // A volume populator fills a claim of its own, and binds that volume to this one.
        let group = spec.data_source_ref.and_then(|source| source.api_group);
        if group.is_some_and(|group| !["", "snapshot.storage.k8s.io"].contains(&&*group)) {
            return Ok(());
        }
        if spec.volume_mode.as_deref() == Some("Block")
            || spec.selector.is_some()
            || spec.volume_attributes_class_name.is_some()
        {
            return refuse(
                "create the claim again without volumeMode: Block, selector and volumeAttributesClassName",
            );
        }
        let (terms, size) = (Terms::of(&class)?, bytes(request(claim))?);
        let source = self.source(api, claim).await?;
        patch(api, claim, keeping(true)).await?;
        self.directories.make(name, size, &terms, source).await?;
        let is_retained = class.reclaim_policy.as_deref() == Some("Retain");
        let finalizers = Vec::from_iter((!is_retained).then_some(FINALIZER));
        let volume = json!({
            "metadata": { "name": volume, "annotations": { PROVISIONED_BY: self.name }, "finalizers": finalizers },
            "spec": {
                "accessModes": terms::writable_first(spec.access_modes.as_deref()),
                "capacity": { "storage": request(claim) },
                "claimRef": claim.object_ref(&()),
                "csi": { "driver": self.name, "volumeHandle": name.to_string() },
                "mountOptions": class.mount_options,
                "persistentVolumeReclaimPolicy": class.reclaim_policy,
                "storageClassName": class.metadata.name,
            },
        });
        self.volumes()
            .create(&Default::default(), &serde_json::from_value(volume)?)
            .await?;
        tracing::info!(%name, size, "created a volume");
        Ok(())
    }

    async fn source(&self, api: &Api<Claim>, claim: &Claim) -> Result<Option<Source>, Error> {
        let at = claim
            .annotations()
            .get("dfs/at")
            .map(|text| terms::moment(text, self.directories.dfs.master_time()))
            .transpose()?;
        let Some(named) = claim
            .spec
            .as_ref()
            .and_then(|spec| spec.data_source_ref.as_ref())
        else {
            return at.map_or(Ok(None), |_| {
                refuse("the annotation dfs/at needs a dataSource; remove it for an empty volume")
            });
        };
        let is_local = named.namespace.is_none() || named.namespace == claim.namespace();
        if is_local && named.kind == "VolumeSnapshot" {
            if at.is_some() {
                return refuse("remove the annotation dfs/at: a VolumeSnapshot has its own time");
            }
            let name = self
                .snapshot_for(claim, &named.name, bytes(request(claim))?)
                .await?;
            return Ok(Some((name, None)));
        }
        let is_claim = is_local && named.kind == "PersistentVolumeClaim";
        let Some(volume) = self
            .volume_of(api, &named.name, claim)
            .await?
            .filter(|_| is_claim)
        else {
            return refuse(
                "dataSource must name a VolumeSnapshot or bound PersistentVolumeClaim of this namespace; `dfs undo` restores a deleted one",
            );
        };
        let Some(name) = self
            .handle(&volume)
            .and_then(|handle| Name::new(handle.as_bytes()).ok())
        else {
            return refuse(
                "dataSource must be a volume directly below this driver's subtree; copy others in a pod",
            );
        };
        match volume
            .spec
            .as_ref()
            .and_then(|spec| spec.capacity.as_ref()?.get("storage"))
        {
            Some(least) if bytes(Some(least))? > bytes(request(claim))? => refuse(format!(
                "create the claim again with the size of its source, {}, or more",
                least.0
            )),
            _ => Ok(Some((name, at))),
        }
    }

    /// The volume of a clone's source. That of a deleted claim counts until its removal begins.
    async fn volume_of(
        &self,
        api: &Api<Claim>,
        source: &str,
        clone: &Claim,
    ) -> Result<Option<PersistentVolume>, Error> {
        let present = api.get_opt(source).await?;
        let is_meant = |volume: &PersistentVolume| {
            let of = volume
                .spec
                .as_ref()
                .and_then(|spec| spec.claim_ref.clone())
                .unwrap_or_default();
            let is_whole = !is_due(volume) || !volume.annotations().contains_key(REMOVING);
            is_whole
                && match &present {
                    Some(claim) => of.uid == claim.uid(),
                    None => {
                        is_due(volume)
                            && of.name.as_deref() == Some(source)
                            && of.namespace == clone.namespace()
                    }
                }
        };
        let all = list(&self.volumes(), is_meant).await?;
        Ok(all.into_iter().max_by_key(ResourceExt::creation_timestamp))
    }

    async fn enlarge(&self, api: &Api<Claim>, claim: &Claim) -> Result<(), Error> {
        let Some((volume, wanted)) = volume_name(claim).zip(growth(claim)) else {
            return Ok(());
        };
        let volume = self.volumes().get_opt(volume).await?;
        let Some(volume) = volume.filter(|volume| self.handle(volume).is_some()) else {
            return Ok(());
        };
        let Some(name) = self.once_made(&volume) else {
            return refuse("this is a static volume; change its size with `dfs quota set`");
        };
        self.directories.enlarge(&name, wanted).await?;
        let size = json!({ "capacity": { "storage": request(claim) } });
        patch(&self.volumes(), &volume, json!({ "spec": size })).await?;
        let status = Patch::Merge(json!({ "status": size }));
        Ok(api
            .patch_status(&claim.name_any(), &Default::default(), &status)
            .await
            .map(drop)?)
    }
}
