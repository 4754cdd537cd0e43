//! Opens the data directories at startup.
//!
//! A known disk that is missing or unreadable starts out of service, as if it had failed while the
//! minion ran. The minion neither reads nor writes blocks in its directory. Without any known disk,
//! or with an unusable new directory, the minion does not start.

use super::error::{DaemonError, machine};
use crate::{
    hotplug::is_accepted,
    marker::{self, MarkerError, Sighting},
    pace::Pace,
    settings::Settings,
    standby::Catalog,
    store::{BLOCKS, Drive, Store},
};
use dfs_host::{
    clock::Clock,
    disk::{Disk, DiskFile, DiskSpace, RealDisk, is_scarce},
    folder::{self, FolderError, FolderLock},
    threads,
};
use dfs_proto::id::{DiskId, FilesystemId, MinionId};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A data directory that a minion is started with.
pub struct DataDisk {
    /// The path, for display.
    pub path: String,
    /// Access to the directory's files.
    pub disk: Arc<dyn Disk>,
}

/// The file system and the minion that the markers name.
pub(super) type Owner = Option<(FilesystemId, MinionId)>;

/// The disks, their locks, and the first usable directory, which gets the socket.
type Locked<'a> = (Vec<DataDisk>, Vec<Option<FolderLock>>, Option<&'a Path>);

/// The directories that are empty while a known disk is missing. Each may be a bare mount point.
fn unmounted(paths: &[PathBuf]) -> Vec<&PathBuf> {
    let (mut sightings, mut empty) = (Vec::new(), Vec::new());
    for path in paths {
        let is_absent = |name| path.join(name).try_exists().is_ok_and(|exists| !exists);
        empty.extend(
            ["marker", "accepted", BLOCKS]
                .into_iter()
                .all(is_absent)
                .then_some(path),
        );
        let disk = RealDisk::open(path).ok();
        sightings.extend(disk.and_then(|disk| marker::look("", &*disk, false).ok()));
    }
    empty.retain(|_| !marker::missing(&sightings).is_empty());
    empty
}

/// Locks the directories, but writes nothing into an unmounted one. Fails if one is in use, or none
/// is usable.
pub(super) fn lock(settings: &Settings) -> Result<Locked<'_>, DaemonError> {
    let (mut disks, mut locks, mut home) = (Vec::new(), Vec::new(), None);
    let (mut first_error, unmounted) = (None, unmounted(&settings.data));
    for path in &settings.data {
        let is_bare = unmounted.contains(&path) && !settings.accept_new_disks;
        let (lock, disk) = match (!is_bare).then(|| lock_one(path)).transpose() {
            Ok(None) => (
                None,
                Arc::new(Absent(io::ErrorKind::NotFound, String::new())) as _,
            ),
            Ok(Some((lock, disk))) => {
                home.get_or_insert(path.as_path());
                (Some(lock), disk)
            }
            Err(error @ DaemonError::Folder(FolderError::InUse { .. })) => return Err(error),
            Err(error) => {
                let absent = Arc::new(Absent(io::ErrorKind::Other, error.to_string()));
                first_error.get_or_insert(error);
                (None, absent as _)
            }
        };
        locks.push(lock);
        let path = path.display().to_string();
        disks.push(DataDisk { path, disk });
    }
    match first_error {
        Some(error) if home.is_none() => Err(error),
        _ => Ok((disks, locks, home)),
    }
}

fn lock_one(path: &Path) -> Result<(FolderLock, Arc<dyn Disk>), DaemonError> {
    let lock = folder::lock(path)?;
    folder::restrict(
        path,
        "marker",
        &[
            "blocks", "keepsake", "scrubbed", "sealed", "accepted", "class",
        ],
    );
    let unopened = |why| machine(format!("cannot open {}", path.display()), why);
    Ok((lock, RealDisk::open(path).map_err(unopened)?))
}

/// Checks the markers, and opens the blocks and the standby copy.
pub(super) async fn start(
    settings: &Settings,
    disks: Vec<DataDisk>,
    clock: Arc<dyn Clock>,
    seed: u64,
) -> Result<(Arc<Store>, Catalog, Owner), DaemonError> {
    let own = settings.clone();
    let opened = threads::blocking(move || open(&own, disks, seed)).await;
    let (drives, owner) = opened.map_err(|why| machine("opening".into(), why))??;
    let (filesystem, pace) = (
        owner.map(|(filesystem, _)| filesystem),
        Pace::new(settings.effective_rate()),
    );
    let store = Store::start(drives, filesystem, (clock, pace)).await;
    let store = store.map_err(|why| machine("cannot open the blocks".into(), why))?;
    let drives = store.shared_drives();
    let catalog = threads::blocking(move || Catalog::open(drives, filesystem))
        .await
        .flatten();
    let catalog = catalog.map_err(|why| machine("cannot open the standby copy".into(), why))?;
    Ok((store, catalog, owner))
}

/// Checks the markers. Blocking.
fn open(
    settings: &Settings,
    disks: Vec<DataDisk>,
    seed: u64,
) -> Result<(Vec<Arc<Drive>>, Owner), DaemonError> {
    if disks.is_empty() {
        return Err(DaemonError::Setting("--data names no directory".into()));
    }
    settings.check().map_err(DaemonError::Setting)?;
    let sightings: Vec<_> = disks.iter().map(look).collect();
    let readable: Vec<Sighting> = sightings.iter().flatten().cloned().collect();
    let owner = marker::agree(&readable)?;
    let mut missing = marker::missing(&readable);
    let unmounted = missing.first().copied();
    let unmounted = unmounted.filter(|_| !settings.accept_new_disks);
    let mut random = StdRng::seed_from_u64(seed);
    let mut drives = Vec::new();
    for (DataDisk { path, disk }, seen) in disks.into_iter().zip(sightings) {
        let mut new_id = || DiskId(random.random());
        let unmounted = unmounted.filter(|_| !is_accepted(&*disk));
        let (id, is_new, failure) = match (seen.map(|seen| seen.marker), unmounted) {
            (Ok(Some(marker)), _) => (marker.disk, false, None),
            (Ok(None), None) => (new_id(), true, None),
            (Ok(None), Some(known)) => {
                let why = MarkerError::Unmounted {
                    path: path.clone(),
                    missing: known,
                };
                let id = missing.pop_first().unwrap_or_else(new_id);
                (id, false, Some(why.to_string()))
            }
            (Err(error), _) => match missing.pop_first() {
                Some(id) if !is_transient(&error) => (id, false, Some(error.to_string())),
                _ => return Err(error),
            },
        };
        let disk = match &failure {
            Some(why) => Arc::new(Absent(io::ErrorKind::Other, why.clone())),
            None => disk,
        };
        let threads = usize::from(settings.disk_threads);
        let drive = Drive::new(id, path.clone(), disk, threads, settings.reserve);
        let drive = drive.map_err(|why| machine(format!("cannot use {path}"), why))?;
        if !is_new {
            drive.health.set_marked();
        }
        drives.push((Arc::new(drive), failure));
    }
    let drives = drives.into_iter().map(|(drive, failure)| {
        failure.inspect(|why| drive.fail(why));
        drive
    });
    Ok((drives.collect(), owner))
}

fn look(DataDisk { path, disk }: &DataDisk) -> Result<Sighting, DaemonError> {
    // The listing of a large disk takes long, and only a missing marker needs it.
    if let Ok(
        seen @ Sighting {
            marker: Some(_), ..
        },
    ) = marker::look(path, &**disk, false)
    {
        return Ok(seen);
    }
    let has_blocks = match disk.list(BLOCKS) {
        Ok(names) => !names.is_empty(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(why) => return Err(machine(format!("cannot list the blocks of {path}"), why)),
    };
    Ok(marker::look(path, &**disk, has_blocks)?)
}

/// Whether the process lacked a resource, so that the disk may be intact.
fn is_transient(error: &DaemonError) -> bool {
    match error {
        DaemonError::Machine { why, .. }
        | DaemonError::Marker(MarkerError::Unreadable { why, .. }) => is_scarce(why),
        _ => false,
    }
}

/// A disk without space that fails every access with this reason.
struct Absent(io::ErrorKind, String);

impl Absent {
    fn fail<T>(&self) -> io::Result<T> {
        Err(io::Error::new(self.0, self.1.clone()))
    }
}

impl Disk for Absent {
    fn create(&self, _: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.fail()
    }

    fn open(&self, _: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.fail()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        self.fail()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        self.fail()
    }

    fn create_folder(&self, _: &str) -> io::Result<()> {
        self.fail()
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        self.fail()
    }

    fn sync_folder(&self, _: &str) -> io::Result<()> {
        self.fail()
    }

    fn space(&self) -> io::Result<DiskSpace> {
        Ok(DiskSpace { total: 0, free: 0 })
    }
}
