//! Records which volumes the containers of this machine use. Nothing here waits for the cluster.
//!
//! The records lie in /run, so they outlast the plugin, but not a power cut.

use dfs_host::{paths, procfs::mounts};
use dfs_proto::checksum::Crc32c;
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// A record covers a container until its bind shows the use. It must expire, because an engine that
/// crashes returns nothing. Docker allows a plugin's call as long.
const START_TIME: Duration = Duration::from_secs(120);

fn folder(name: &str) -> PathBuf {
    paths::run().join("volumes").join(name)
}

fn record(name: &str, id: &str) -> PathBuf {
    folder(name).join(format!("{:08x}", Crc32c::of(id.as_bytes()).0))
}

/// A use that ends when it is dropped, unless it is confirmed.
#[must_use]
pub(super) struct Pending(Option<PathBuf>);

impl Pending {
    /// Records the use that the engine calls `id`.
    pub(super) fn begin(name: &str, id: &str) -> io::Result<Pending> {
        let record = record(name, id);
        let is_new = !record.exists();
        fs::create_dir_all(folder(name))?;
        fs::write(&record, "")?;
        Ok(Pending(is_new.then_some(record)))
    }

    pub(super) fn confirm(mut self) {
        self.0 = None;
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        // A record that stays only delays the release of its volume.
        let _ = self.0.as_ref().map(fs::remove_file);
    }
}

/// Ends a use. An engine may end one twice.
pub(super) fn end(name: &str, id: &str) -> io::Result<()> {
    match fs::remove_file(record(name, id)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Whether an engine has lately asked for the volume, and not returned it.
pub(super) fn is_recorded(name: &str) -> bool {
    let age = |record: fs::DirEntry| record.metadata().ok()?.modified().ok()?.elapsed().ok();
    let mut records = fs::read_dir(folder(name)).into_iter().flatten().flatten();
    records.any(|record| age(record).is_none_or(|age| age < START_TIME))
}

/// The volumes below this path of a mount of which any process has a bind. The records alone miss some:
/// `docker cp` ends the use of a running container, and Podman restarts one without a call.
pub(super) fn bound(device: &str, top: &Path) -> BTreeSet<String> {
    let volume = |path: PathBuf| {
        Some(
            path.strip_prefix(top)
                .ok()?
                .iter()
                .next()?
                .to_str()?
                .to_owned(),
        )
    };
    mounts::of_all_namespaces()
        .filter(|mount| mount.device == device)
        .filter_map(|mount| volume(mount.top()))
        .collect()
}
