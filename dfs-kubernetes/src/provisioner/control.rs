//! Takes the provisioner's lock, watches claims and volumes, and reports failures as their events.

use super::{
    directories::{Directories, ROOT_USER},
    state::Provisioner,
};
use crate::{cluster::Settings, error::Error};
use dfs_client::{Dfs, OpenFile};
use dfs_host::clock::SystemClock;
use dfs_proto::{
    id::InodeId,
    name::Name,
    session::{FLOCK_RANGE, LockKind, LockWish},
};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use kube::{
    Api, Client, Resource,
    runtime::{
        Controller,
        controller::{self, Action, Config},
        events::{Event, EventType, Recorder},
    },
};
use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};
use tokio::time::sleep;

/// The pause after a failure, and between checks of the lock.
const RETRY: Duration = Duration::from_secs(5);

/// Claims in progress. Each has a link to the leader.
const AT_ONCE: u16 = 16;

pub(crate) async fn run(settings: Settings, stop: impl Future) -> Result<(), Error> {
    let client = dfs_client::Settings {
        master: settings.master.clone(),
        host: format!("{}-provisioner", settings.name),
        purpose: "Kubernetes provisioner".to_owned(),
        ..Default::default()
    };
    let mut stop = pin!(stop);
    let dfs = tokio::select! {
        connected = Dfs::connect_as(client, Arc::new(SystemClock), settings.keyring()?) => connected?,
        _ = &mut stop => return Ok(()),
    };
    let outcome = tokio::select! {
        failed = serve(settings.name, dfs.clone()) => failed,
        _ = stop => Ok(()),
    };
    outcome.and(dfs.shutdown(RETRY).await.map_err(Error::from))
}

async fn lock(directories: &Directories) -> Result<Arc<OpenFile>, Error> {
    let (dfs, name) = (&directories.dfs, Name::new(b".provisioner".as_slice())?);
    let file = match directories.find(&name).await? {
        Some(inode) => dfs.open(inode, Default::default()).await?.file,
        None => dfs.create(InodeId::ROOT, &name, 0o600, ROOT_USER).await?.1,
    };
    let wish = LockWish {
        owner: 1,
        range: FLOCK_RANGE,
        kind: LockKind::Exclusive,
        pid: 0,
    };
    while let Err(error) = file.try_lock(wish).await {
        if !OpenFile::is_locked(&error) {
            return Err(error.into());
        }
        file.wait_for_lock(wish).await?;
    }
    tracing::info!("this provisioner acts");
    Ok(file)
}

async fn serve(name: String, dfs: Dfs) -> Result<(), Error> {
    let directories = Directories {
        dfs,
        snapshot: Default::default(),
    };
    let (client, lock) = (Client::try_default().await?, lock(&directories).await?);
    let events = Recorder::new(client.clone(), name.as_str().into());
    let shared = Arc::new(Provisioner {
        name,
        client: client.clone(),
        events,
        directories,
        lock,
    });
    let claim = |one: Arc<PersistentVolumeClaim>, own: Arc<Provisioner>| async move {
        report(
            &own,
            one.object_ref(&()),
            "ProvisioningFailed",
            own.settle_claim(&one).await,
        )
        .await
    };
    let volume = |one: Arc<PersistentVolume>, own: Arc<Provisioner>| async move {
        report(
            &own,
            one.object_ref(&()),
            "VolumeFailedDelete",
            own.settle_volume(&one).await,
        )
        .await
    };
    let claims = Controller::new(Api::all(client), Default::default())
        .with_config(Config::default().concurrency(AT_ONCE));
    let claims = claims.run(claim, |_, never, _| match *never {}, Arc::clone(&shared));
    let volumes = Controller::new(shared.volumes(), Default::default()).run(
        volume,
        |_, never, _| match *never {},
        Arc::clone(&shared),
    );
    let watching = futures::stream::select(claims.map(Result::err), volumes.map(Result::err))
        .for_each(async |failure| {
            if let Some(controller::Error::QueueError(why)) = failure {
                tracing::warn!("cannot watch Kubernetes: {why}");
            }
        });
    let holding = async {
        loop {
            sleep(RETRY).await;
            if let Err(lost @ dfs_client::Error::HandleLost(_)) = shared.lock.fsync().await {
                return lost;
            }
        }
    };
    tokio::select! {
        () = watching => Ok(()),
        lost = holding => Err(lost.into()),
    }
}

async fn report(
    own: &Provisioner,
    object: ObjectReference,
    reason: &str,
    outcome: Result<(), Error>,
) -> Result<Action, Infallible> {
    let Err(why) = outcome else {
        return Ok(Action::await_change());
    };
    tracing::warn!(object.namespace, object.name, "{why}");
    let (note, reason) = (format!("{:.500}", why.to_string()), reason.to_owned());
    // Events with the same action are merged, and retain the first one's note.
    let action = note
        .chars()
        .filter(char::is_ascii_alphabetic)
        .take(128)
        .collect();
    let event = Event {
        type_: EventType::Warning,
        reason,
        note: Some(note),
        action,
        secondary: None,
    };
    if let Err(error) = own.events.publish(&event, &object).await {
        tracing::warn!("cannot record the event: {error}");
    }
    Ok(Action::requeue(if let Error::Refused(_) = why {
        RETRY * 3
    } else {
        RETRY
    }))
}
