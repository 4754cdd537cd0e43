//! The node's two mounts. The read-only one starts with its first volume (K10).

use super::Settings;
use crate::{
    child::{self, Child},
    error::{Error, refuse},
    fdstore,
};
use dfs_host::procfs::mounts::{self, FSTYPE, Mount};
use futures::future::join_all;
use nix::mount::{MntFlags, umount2};
use std::{
    fs::{self, File},
    path::PathBuf,
    process::Command,
};
use tokio::{net::UnixStream, sync::SetOnce};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Writable,
    ReadOnly,
}

const SIDES: [Side; 2] = [Side::Writable, Side::ReadOnly];

pub(super) struct Mounts {
    pub(super) settings: Settings,
    /// The supervisor of each side.
    running: [SetOnce<Child>; 2],
}

impl Mounts {
    pub(super) fn new(settings: Settings) -> Mounts {
        Mounts {
            settings,
            running: Default::default(),
        }
    }

    pub(super) fn point(&self, side: Side) -> PathBuf {
        self.settings.own(["mnt", "mnt-ro"][side as usize])
    }

    fn store(&self, side: Side) -> PathBuf {
        let socket = self.settings.own("store/socket");
        match side {
            Side::Writable => socket,
            Side::ReadOnly => fdstore::of_read_only(&socket),
        }
    }

    fn device(&self, side: Side) -> Option<String> {
        Some(mounts::at(&self.point(side)).ok()??.device)
    }

    /// The sides that pods may be using.
    pub(super) fn in_use(&self) -> Vec<Side> {
        let is_used = |side: &Side| *side == Side::Writable || self.device(*side).is_some();
        SIDES.into_iter().filter(is_used).collect()
    }

    /// The pods' binds of any dfs: those of this node's present mounts, and the others.
    pub(super) fn binds(&self) -> Result<(Vec<Mount>, Vec<Mount>), Error> {
        let (all, pods) = (mounts::all()?, self.settings.pods());
        let device = |side| {
            all.iter()
                .rfind(|one| one.point == self.point(side))
                .map(|one| &one.device)
        };
        let devices = SIDES.map(device);
        let binds = all
            .iter()
            .filter(|one| one.fstype == FSTYPE && one.point.starts_with(&pods));
        Ok(binds
            .cloned()
            .partition(|one| devices.contains(&Some(&one.device))))
    }

    fn command(&self, side: Side) -> Result<Command, Error> {
        let (mut mount, settings) = (Command::new("dfs-fuse"), &self.settings);
        mount
            .arg(self.point(side))
            .args(["--retry", "--host", &settings.node]);
        mount.args(["--master", &settings.cluster.masters()?.join(",")]);
        mount.arg("--identity").arg(&settings.cluster.identity);
        mount.arg("--unsent").arg(settings.own("unsent"));
        mount.arg("--fd-store").arg(self.store(side));
        if side == Side::ReadOnly {
            mount.args(["-o", "ro", "--metrics", "off"]);
        } else {
            mount.arg("--notify-for").arg(settings.own("notify"));
        }
        Ok(mount)
    }

    async fn require_store(&self, side: Side) -> Result<(), Error> {
        UnixStream::connect(self.store(side)).await.map(drop).or_else(|why| {
            refuse(format!(
                "the pod dfs-fdstore of this node is out of reach or too old: {why}. After an upgrade, or a wrong \
                 image or --kubelet-dir, run in the driver's namespace: kubectl delete pod -l app=dfs-fdstore"
            ))
        })
    }

    /// Fails unless the mount's settings are valid, and its store listens.
    pub(super) async fn check(&self) -> Result<(), Error> {
        child::output(self.command(Side::Writable)?.arg("--check-config"), "").await?;
        for side in self.in_use() {
            self.require_store(side).await?;
        }
        Ok(())
    }

    /// Keeps the store running until the file is dropped. Fails while the store is being replaced.
    pub(super) async fn hold_store(&self) -> Result<File, Error> {
        let lock = fdstore::handover_lock(&self.store(Side::Writable))?;
        lock.try_lock_shared().or(Err(Error::Unavailable))?;
        self.require_store(Side::Writable).await.map(|()| lock)
    }

    /// Starts a side's mount unless it runs.
    pub(super) async fn start(&self, side: Side) -> Result<(), Error> {
        let running = &self.running[side as usize];
        if side == Side::ReadOnly && !running.initialized() && self.device(side).is_none() {
            self.require_store(side).await?;
        }
        if !running.initialized() {
            // It exists after the first start. A look at it would wait for the mount.
            let _ = fs::create_dir(self.point(side));
            let _ = running.set(Child::spawn(&mut self.command(side)?)?);
        }
        Ok(())
    }

    /// Returns the exit status of the first mount that ends.
    pub(super) async fn ended(&self) -> String {
        let of = async |side: Side| self.running[side as usize].wait().await.ended.clone().await;
        tokio::select! {
            status = of(Side::Writable) => status,
            status = of(Side::ReadOnly) => status,
        }
    }

    /// Unmounts unless a pod has a volume. A handover would wait for a store that may be gone for good.
    pub(super) fn detach_unused(&self) {
        if self.binds().is_ok_and(|(live, _)| live.is_empty()) {
            for side in SIDES {
                let _ = umount2(&self.point(side), MntFlags::MNT_DETACH);
            }
        }
    }

    /// Leaves the mounts to the store.
    pub(super) async fn stop(&self) {
        join_all(
            self.running
                .iter()
                .flat_map(SetOnce::get)
                .cloned()
                .map(Child::stop),
        )
        .await;
    }
}
