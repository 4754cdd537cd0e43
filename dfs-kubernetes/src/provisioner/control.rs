//! Takes the provisioner's lock, watches claims, volumes and snapshots, and reports failures as their events.

use super::{
    directories::{Directories, ROOT_USER},
    released::is_due,
    snapshots::content_kind,
    state::Provisioner,
};
use crate::{
    cluster::{self, Settings},
    error::Error,
};
use dfs_client::{Dfs, OpenFile};
use dfs_host::clock::SystemClock;
use dfs_proto::{
    change::XattrMode,
    id::InodeId,
    name::Name,
    session::{FLOCK_RANGE, LockKind, LockWish},
};
use futures::{Stream, StreamExt};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use kube::{
    Api, Client, Resource,
    api::{DynamicObject, ListParams},
    runtime::{
        Controller,
        controller::{self, Action, Config},
        events::{Event, EventType, Recorder},
    },
};
use std::{convert::Infallible, env, fmt::Display, pin::pin, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The pause after a failure, and between checks of the lock.
const RETRY: Duration = Duration::from_secs(5);

/// Objects of one kind in progress. Each has a link to the leader.
const AT_ONCE: u16 = 16;

/// A wait for the lock that outlasts a predecessor's session.
const LONG_WAIT: Duration = Duration::from_secs(30);

/// The extended attribute of the locked file that names its pod.
const HOLDER: &str = "user.holder";

pub(crate) async fn run(settings: Settings, stop: impl Future) -> Result<(), Error> {
    let client = dfs_client::Settings {
        master: settings.masters()?,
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

fn own_pod() -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        name: env::var("DFS_POD").ok(),
        namespace: env::var("DFS_NAMESPACE").ok(),
        uid: env::var("DFS_POD_UID").ok(),
        ..Default::default()
    }
}

async fn lock(directories: &Directories, events: &Recorder) -> Result<Arc<OpenFile>, Error> {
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
        let mut waiting = pin!(file.wait_for_lock(wish));
        if let Ok(waited) = timeout(LONG_WAIT, &mut waiting).await {
            waited?;
            continue;
        }
        let holder = dfs.getxattr(file.inode(), HOLDER.into()).await;
        let why = format!(
            "the provisioner {} acts instead. If it belongs to another Kubernetes cluster, install this \
             driver with its own --name and --below",
            holder.map_or("without a name".into(), |name| String::from_utf8_lossy(
                &name
            )
            .into_owned())
        );
        warn(events, &own_pod(), "Waiting", why).await;
        waiting.await?;
    }
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let own = format!(
        "{} on {}",
        own_pod().name.unwrap_or_default(),
        machine.trim()
    );
    // A full cluster refuses this, and needs a provisioner to delete volumes.
    let _ = dfs
        .setxattr(
            file.inode(),
            HOLDER.into(),
            own.into(),
            XattrMode::Any,
            false,
        )
        .await;
    tracing::info!("this provisioner acts");
    Ok(file)
}

async fn serve(name: String, dfs: Dfs) -> Result<(), Error> {
    let directories = Directories {
        dfs,
        snapshot: Default::default(),
    };
    let (client, watcher) = (cluster::kubernetes().await?, Client::try_default().await?);
    let events = Recorder::new(client.clone(), name.as_str().into());
    let lock = lock(&directories, &events).await?;
    let shared = Arc::new(Provisioner {
        name,
        client,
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
            if is_due(&one) {
                "VolumeFailedDelete"
            } else {
                "VolumeFailed"
            },
            own.settle_volume(&one).await,
        )
        .await
    };
    let claims =
        Controller::new(Api::all(watcher.clone()), Default::default()).with_config(bounded());
    let claims = claims.run(claim, |_, never, _| match *never {}, Arc::clone(&shared));
    let volumes =
        Controller::new(Api::all(watcher.clone()), Default::default()).with_config(bounded());
    let volumes = volumes.run(volume, |_, never, _| match *never {}, Arc::clone(&shared));
    let holding = async {
        loop {
            sleep(RETRY).await;
            if let Err(lost @ dfs_client::Error::HandleLost(_)) = shared.lock.fsync().await {
                return lost;
            }
        }
    };
    tokio::select! {
        () = watch(claims) => Ok(()),
        () = watch(volumes) => Ok(()),
        () = watch_snapshots(watcher, Arc::clone(&shared)) => Ok(()),
        lost = holding => Err(lost.into()),
    }
}

fn bounded() -> Config {
    Config::default().concurrency(AT_ONCE)
}

async fn watch<T, E: Display + 'static>(
    outcomes: impl Stream<Item = Result<T, controller::Error<Infallible, E>>>,
) {
    let log = async |outcome| {
        if let Err(controller::Error::QueueError(why)) = outcome {
            tracing::warn!("cannot watch Kubernetes: {why}");
        }
    };
    outcomes.for_each(log).await;
}

/// Begins once the cluster has the resource definitions, which are not part of Kubernetes.
async fn watch_snapshots(watcher: Client, shared: Arc<Provisioner>) {
    let api = Api::<DynamicObject>::all_with(watcher, &content_kind());
    while api.list(&ListParams::default().limit(1)).await.is_err() {
        sleep(RETRY).await;
    }
    let content = |one: Arc<DynamicObject>, own: Arc<Provisioner>| async move {
        let outcome = own.settle_content(&one).await;
        report(
            &own,
            one.object_ref(&content_kind()),
            "SnapshotFailed",
            outcome,
        )
        .await
    };
    let contents =
        Controller::new_with(api, Default::default(), content_kind()).with_config(bounded());
    watch(contents.run(content, |_, never, _| match *never {}, shared)).await;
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
    warn(&own.events, &object, reason, why.to_string()).await;
    Ok(Action::requeue(if let Error::Refused(_) = why {
        RETRY * 3
    } else {
        RETRY
    }))
}

async fn warn(events: &Recorder, object: &ObjectReference, reason: &str, why: String) {
    tracing::warn!(object.namespace, object.name, "{why}");
    let (note, reason) = (format!("{why:.500}"), reason.to_owned());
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
    if let Err(error) = events.publish(&event, object).await {
        tracing::warn!("cannot record the event: {error}");
    }
}
