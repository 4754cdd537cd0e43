//! The life of a node's pod: it takes the mounts over, serves, and stands by behind its successor (K4).
//!
//! The serving pod locks the file `lock`. A newcomer locks `wish` to ask for its turn.

use super::{
    Settings,
    binds::{self, Binds},
    mounts::Mounts,
    ownership, plugin,
};
use crate::{
    cluster,
    error::{Error, refuse},
    probe,
};
use dfs_proto::service::AdminClient;
use futures::future::pending;
use std::{
    fs::{self, File, TryLockError},
    io::{Read, Seek},
    os::unix::fs::FileExt,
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
        () = binds::tend_subpaths(&binds.0) => Ok(None),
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

pub(super) struct Turn {
    lock: File,
    wish: File,
}

fn try_lock(file: &File) -> Result<bool, Error> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(why)) => Err(why.into()),
    }
}

impl Turn {
    pub(super) fn open(settings: &Settings) -> Result<Turn, Error> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let open = |name| options.open(settings.own(name));
        Ok(Turn {
            lock: open("lock")?,
            wish: open("wish")?,
        })
    }

    /// Takes the turn if it is free, and ends this pod's wish.
    fn try_take(&self, filesystem: &str) -> Result<bool, Error> {
        if !try_lock(&self.lock)? {
            return Ok(false);
        }
        self.lock.write_all_at(filesystem.as_bytes(), 0)?;
        Ok(self.wish.unlock().map(|()| true)?)
    }

    /// The file system of the serving pod. There is none between two turns.
    pub(super) fn holder(&self) -> Result<Option<String>, Error> {
        let (mut lock, mut filesystem) = (&self.lock, String::new());
        lock.rewind()?;
        lock.read_to_string(&mut filesystem)?;
        Ok(Some(filesystem).filter(|named| !named.is_empty()))
    }

    /// Asks for the turn. Returns false while another pod does.
    fn try_wish(&self) -> Result<bool, Error> {
        try_lock(&self.wish)
    }

    /// Whether another pod asks for the turn.
    fn is_wished(&self) -> Result<bool, Error> {
        let is_free = try_lock(&self.wish)?;
        Ok(self.wish.unlock().map(|()| !is_free)?)
    }

    pub(super) fn release(&self) -> Result<(), Error> {
        self.lock.set_len(0)?;
        Ok(self.lock.unlock()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_passes_to_a_newcomer_and_returns_at_its_end() {
        let folder = tempfile::tempdir().unwrap();
        let pod = || {
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(false);
            let open = |name| options.open(folder.path().join(name)).unwrap();
            Turn {
                lock: open("lock"),
                wish: open("wish"),
            }
        };
        let (old, new) = (pod(), pod());
        assert!(old.try_take("one").unwrap() && !old.is_wished().unwrap());
        assert!(!new.try_take("one").unwrap() && new.try_wish().unwrap());
        assert_eq!(new.holder().unwrap().as_deref(), Some("one"));
        assert!(old.is_wished().unwrap());
        old.release().unwrap();
        assert!(new.try_take("one").unwrap());
        assert!(!old.is_wished().unwrap() && !old.try_take("one").unwrap());
        drop(new);
        assert!(old.try_take("one").unwrap());
    }
}
