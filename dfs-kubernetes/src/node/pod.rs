//! The life of a node's pod: it waits for its predecessor, serves, and hands the mount over (K4).

use super::{Settings, binds::Binds, plugin};
use crate::{
    cluster,
    error::{Error, refuse},
};
use dfs_proto::wire::{Masters, PoolSettings};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    pin::pin,
    process::Command,
    sync::Arc,
};
use tokio::{net::UnixStream, task::spawn_blocking};

/// Fails unless the leader admits this pod, and the store listens.
pub(crate) async fn check(settings: &Settings) -> Result<(), Error> {
    let keyring = settings.cluster.keyring()?;
    let addresses = settings
        .cluster
        .master
        .iter()
        .map(|at| at.parse().or_else(|why| refuse(format!("{why}"))));
    let pool = PoolSettings {
        keyring: keyring.clone(),
        ..PoolSettings::default()
    };
    cluster::admin(
        &Masters::follow(pool, addresses.collect::<Result<_, _>>()?, None),
        &keyring,
    )
    .await?;
    let store = UnixStream::connect(settings.store()).await;
    store.map(drop).or_else(|why| {
        refuse(format!(
            "the pod dfs-fdstore of this node is out of reach: {why}. After a wrong --image or --kubelet-dir, run: \
             kubectl -n {}-system delete pod -l app=dfs-fdstore",
            settings.cluster.name
        ))
    })
}

pub(crate) async fn run(settings: Settings, stop: impl Future) -> Result<(), Error> {
    let (mut stop, lock) = (pin!(stop), File::create(settings.own("lock"))?);
    let _lock = tokio::select! {
        locked = spawn_blocking(move || lock.lock().map(|()| lock)) => locked??,
        _ = &mut stop => return Ok(()),
    };
    // It exists after the first start. A look at it would wait for the mount.
    let _ = fs::create_dir(settings.own("mnt"));
    let mut mount = Command::new("dfs-fuse");
    mount.arg(settings.own("mnt")).args([
        "--retry",
        "--host",
        &settings.node,
        "--master",
        &settings.cluster.master.join(","),
    ]);
    mount.arg("--identity").arg(&settings.cluster.identity);
    mount.arg("--unsent").arg(settings.own("unsent"));
    let mut mount = mount.arg("--fd-store").arg(settings.store()).spawn()?;
    let pid = Pid::from_raw(mount.id().cast_signed());
    let mut ended = spawn_blocking(move || mount.wait());

    let binds = Arc::new(Binds(settings.clone()));
    let outcome = tokio::select! {
        status = &mut ended => return refuse(format!("the mount has ended: {}", status??)),
        failed = plugin::serve(Arc::clone(&binds)) => failed,
        () = binds.keep_alive() => Ok(()),
        _ = stop => Ok(()),
    };
    let _ = fs::remove_file(settings.socket());
    kill(pid, Signal::SIGTERM)?;
    ended.await??;
    outcome
}
