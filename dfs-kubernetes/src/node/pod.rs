//! The life of a node's pod: it takes the mounts over, serves, and stands by behind its successor (K4).

use super::{Settings, binds::Binds, mounts::Mounts, ownership, plugin, subpaths, turn::Turn};
use crate::{
    cluster,
    error::{Error, refuse},
    probe,
};
use dfs_proto::service::AdminClient;
use futures::future::pending;
use std::{
    fs::{self, File},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// The interval between looks at the turn while pods wait for the mount, and at other times.
const HURRIED: Duration = Duration::from_millis(10);
const CALM: Duration = Duration::from_millis(250);

/// The pause after a failed check, and the time in which a mount usually starts.
const RETRY: Duration = Duration::from_secs(2);

/// The time in which a newcomer must serve. Its predecessor then gets the mounts back.
const TRIAL: Duration = Duration::from_secs(20);

/// Fails unless this pod could serve in the place of the present one.
async fn check(settings: &Settings, turn: &Turn, filesystem: &str) -> Result<(), Error> {
    if let Some(served) = turn.holder()?.filter(|served| served != filesystem) {
        return refuse(format!(
            "this driver serves the file system {served}, not {filesystem}: apply its own manifests again, \
             and give the second driver another --name"
        ));
    }
    let (keyring, masters) = (settings.cluster.keyring()?, settings.cluster.masters()?);
    cluster::reach::<AdminClient>(&masters, &keyring).await?;
    Mounts::new(settings.clone()).check().await
}

/// Gets the turn for a new pod. Returns whether a predecessor stands by.
async fn arrive(settings: &Settings, turn: &Turn, filesystem: &str) -> Result<bool, Error> {
    loop {
        if turn.try_take(filesystem)? {
            return Ok(false);
        }
        match check(settings, turn, filesystem).await {
            Ok(()) => break,
            Err(why) => probe::waits(why),
        }
        sleep(RETRY).await;
    }
    let stands_by = turn.holder()?.is_some();
    while !turn.try_wish()? || !turn.try_take(filesystem)? {
        sleep(HURRIED).await;
    }
    Ok(stands_by)
}

/// Reports the pod as ready once its mounts answer. Returns only if they miss the trial.
async fn prove(binds: &Binds, is_on_trial: bool, store: Option<File>) -> Error {
    let usual = Instant::now() + RETRY;
    let answering = async {
        while let Err(why) = binds.ask_mounts().await {
            if Instant::now() > usual {
                probe::waits(why);
            }
            sleep(CALM).await;
        }
    };
    if timeout(if is_on_trial { TRIAL } else { Duration::MAX }, answering)
        .await
        .is_err()
    {
        return Error::Refused(format!(
            "the mount does not answer after {TRIAL:?}; the earlier pod serves on"
        ));
    }
    probe::ready();
    drop(store);
    pending().await
}

/// Serves until a successor asks for its turn, and then returns a hold on the store.
async fn serve(
    settings: &Settings,
    (turn, is_on_trial): (&Turn, bool),
    store: Option<File>,
    stop: impl Future,
) -> Result<Option<File>, Error> {
    let binds = Arc::new(Binds(Mounts::new(settings.clone())));
    for side in binds.0.in_use() {
        binds.0.start(side).await?;
    }
    let wished = async {
        loop {
            if turn.is_wished()?
                && let Ok(store) = binds.0.hold_store().await
            {
                return Ok(Some(store));
            }
            sleep(CALM).await;
        }
    };
    let outcome = tokio::select! {
        status = binds.0.ended() => refuse(format!("the mount has ended: {status}")),
        failed = plugin::serve(Arc::clone(&binds)) => failed.map(|()| None),
        failed = prove(&binds, is_on_trial, store) => Err(failed),
        () = binds.keep_alive() => Ok(None),
        () = ownership::tend(&binds) => Ok(None),
        () = subpaths::tend(&binds.0) => Ok(None),
        wished = wished => wished,
        _ = stop => Ok(None),
    };
    let _ = fs::remove_file(settings.socket());
    if let Ok(None) = outcome {
        binds.0.detach_unused();
    }
    binds.0.stop().await;
    turn.release().and(outcome)
}

pub(crate) async fn run(settings: Settings, stop: impl Future) -> Result<(), Error> {
    let (mut stop, turn) = (pin!(stop), Turn::open(&settings)?);
    settings.cluster.keyring()?;
    let filesystem = cluster::filesystem(&settings.cluster.identity).unwrap_or_default();
    let mut is_on_trial = tokio::select! {
        arrived = arrive(&settings, &turn, &filesystem) => arrived?,
        _ = &mut stop => return Ok(()),
    };
    let mut store = None;
    while let Some(held) = serve(&settings, (&turn, is_on_trial), store, &mut stop).await? {
        tracing::info!("a successor has the mounts; this pod stands by");
        while turn.is_wished()? || !turn.try_take(&filesystem)? {
            if timeout(CALM, &mut stop).await.is_ok() {
                return Ok(());
            }
        }
        (is_on_trial, store) = (false, Some(held));
    }
    Ok(())
}
