//! Reports the mount's health to the master: at its start, after each change, and at its end.

use dfs_client::Dfs;
use dfs_host::{boot, paths, version};
use dfs_proto::{
    checksum::Crc32c,
    mount::{Ending, Lineage, MountHealth},
};
use std::{
    fs::{self, File},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

const INTERVAL: Duration = Duration::from_secs(2);
/// An unchanged report is repeated after this time, and causes no log entry.
const REPEAT: Duration = Duration::from_secs(60);
/// Changes that wait for less time are on their way.
const UNSENT_AFTER: Duration = Duration::from_secs(10);
/// An unmount waits at most this long for its report.
const FAREWELL_MAX: Duration = Duration::from_millis(500);

/// A file that exists from a mount's start to its clean end, or to the next boot.
fn sign(dir: &Path) -> PathBuf {
    paths::run().join(format!(
        "{:08x}.mounted",
        Crc32c::of(dir.as_os_str().as_bytes()).0
    ))
}

/// A number that stays only across kills and reloads. The master thus takes no end for a crash that it
/// has merely missed. Machines in containers share the kernel's number of the boot.
fn series(dir: &Path) -> u64 {
    let began = || {
        boot::starter(dir)?;
        // Both fail if they exist.
        let _ = (fs::create_dir(paths::run()), File::create_new(sign(dir)));
        let made = sign(dir).metadata().ok()?;
        Some((made.mtime() << 30 | made.mtime_nsec()).unsigned_abs())
    };
    boot::id().unwrap_or(0) ^ began().unwrap_or(0)
}

/// The report of one serving process.
#[derive(Clone)]
pub(super) struct Reporter(Dfs, MountHealth);

impl Reporter {
    pub(super) fn new(dfs: &Dfs, dir: &Path, lineage: &Lineage) -> Reporter {
        let health = MountHealth {
            point: dir.display().to_string(),
            build: version::get().to_owned(),
            starter: boot::starter(dir),
            run: (series(dir), lineage.supervisor.unwrap_or(0)),
            reloads: lineage.handovers,
            crashes: lineage.crashes,
            aborts: lineage.aborts,
            has_unsent: false,
            ending: None,
        };
        Reporter(dfs.clone(), health)
    }

    fn present(&self) -> MountHealth {
        MountHealth {
            starter: boot::starter(self.1.point.as_ref()),
            ..self.1.clone()
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(self) {
        let (mut recorded, mut recorded_at) = (None, Instant::now());
        let mut sent_at = Instant::now();
        loop {
            if !self.0.holds_unsent(UNSENT_AFTER) {
                sent_at = Instant::now();
            }
            let mut health = self.present();
            health.has_unsent = sent_at.elapsed() >= UNSENT_AFTER;
            // A new leader does not know that a mount is stale, so each turn repeats it.
            let is_stale = crate::top::is_stale();
            health.ending = is_stale.then_some(Ending::Stale);
            let report = self.0.session_id().map(|session| (session, health));
            let is_due = is_stale || report != recorded || recorded_at.elapsed() >= REPEAT;
            if let Some((session, health)) = report.clone().filter(|_| is_due)
                && self.0.describe_mount(session, health).await
            {
                (recorded, recorded_at) = (report, Instant::now());
            }
            sleep(INTERVAL).await;
        }
    }

    /// Reports a clean end, if the master may expect this mount.
    pub(super) async fn end(self) {
        // Most mounts have none.
        let _ = fs::remove_file(sign(self.1.point.as_ref()));
        let mut health = self.present();
        let is_expected = self.1.starter.or(health.starter).is_some();
        let Some(session) = self.0.session_id().filter(|_| is_expected) else {
            return;
        };
        let farewell = async {
            health.ending = Some(match spawn_blocking(boot::is_stopping).await {
                Ok(false) => Ending::Unmounted,
                _ => Ending::Shutdown,
            });
            self.0.describe_mount(session, health).await
        };
        // Without it, the master only notices that the mount is absent.
        let _ = timeout(FAREWELL_MAX, farewell).await;
    }
}
