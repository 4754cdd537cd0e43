//! Retains unsent changes in a file on this machine, so that a later client can send them. Blocks.
//!
//! A client owns a file while it holds the lock on the `.lock` file beside it. A stale file changes nothing,
//! because the master checks each change. docs/internals/on-disk.md has the format.

use super::{entry::Unsent, legacy};
use dfs_host::disk::{self, Disk, RealDisk};
use dfs_proto::{
    checksum::Crc32c,
    id::{FilesystemId, SessionId},
    session::late::Stamp,
    time::Timestamp,
};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The first bytes of a file, with the format's version.
const MAGIC: &[u8] = b"dfs-unsent-2\n";

/// A file of changes that have not reached their cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedChanges {
    /// The file. Its name begins with the id of the file system.
    pub file: PathBuf,
    /// The changed paths, or the reason why the file cannot be read.
    pub paths: Result<String, String>,
}

/// Lists the changes in a folder of [`crate::Dfs::save_unsent_in`].
pub fn saved_changes(folder: &Path) -> io::Result<Vec<SavedChanges>> {
    let disk = RealDisk::open(folder)?;
    let read = |stem: String| match read(&*disk, &stem) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => Some(SavedChanges {
            file: folder.join(stem + ".unsent"),
            paths: read
                .map(|unsent| unsent.describe())
                .map_err(|error| error.to_string()),
        }),
    };
    Ok(stems(&*disk)?.filter_map(read).collect())
}

fn stems(disk: &dyn Disk) -> io::Result<impl Iterator<Item = String> + use<>> {
    Ok(disk
        .list("")?
        .into_iter()
        .filter_map(|name| Some(name.strip_suffix(".unsent")?.to_owned())))
}

fn read(disk: &dyn Disk, stem: &str) -> io::Result<Unsent> {
    let file = disk.open(&format!("{stem}.unsent"))?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_at(&mut bytes, 0)?;
    let body = |magic| {
        let (sum, body) = bytes.strip_prefix(magic)?.split_first_chunk()?;
        (Crc32c::of(body).0 == u32::from_le_bytes(*sum)).then_some(body)
    };
    let unsent = body(MAGIC).and_then(|body| postcard::from_bytes(body).ok());
    unsent
        .or_else(|| legacy::decode(body(legacy::MAGIC)?))
        .ok_or_else(|| io::Error::other("the file is damaged, or from a later release"))
}

/// A client's files of unsent changes.
pub(crate) struct Store {
    pub(crate) folder: PathBuf,
    /// Stands for the folder, and serves one client at a time.
    disk: Option<Arc<dyn Disk>>,
    /// The name of the client's own file: file system, mount point, time and identity.
    name: [String; 4],
    /// The files that this client owns, each with its lock. Those that it has read go with the next save.
    owned: BTreeMap<String, (Option<File>, bool)>,
    /// Identifies the entries in the own file.
    saved: Vec<(SessionId, u64, Timestamp, bool, Vec<Stamp>)>,
    /// Later searches leave the files of other mount points alone, whose process may only have crashed.
    has_searched: bool,
}

impl Store {
    pub(crate) fn new(
        (folder, disk): (PathBuf, Option<Arc<dyn Disk>>),
        filesystem: FilesystemId,
        purpose_and_identity: [&str; 2],
        now: Timestamp,
    ) -> Store {
        let [purpose, identity] =
            purpose_and_identity.map(|text| format!("{:08x}", Crc32c::of(text.as_bytes()).0));
        let name = [
            filesystem.to_string(),
            purpose,
            format!("{:020}", now.as_nanos()),
            identity,
        ];
        Store {
            folder,
            disk,
            name,
            owned: BTreeMap::new(),
            saved: Vec::new(),
            has_searched: false,
        }
    }

    fn disk(&self) -> io::Result<Arc<dyn Disk>> {
        self.disk
            .clone()
            .map_or_else(|| RealDisk::open(&self.folder), Ok)
    }

    fn lock(&self, stem: &str) -> io::Result<Option<File>> {
        if self.disk.is_some() {
            return Ok(None);
        }
        let lock = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(self.folder.join(format!("{stem}.lock")))?;
        lock.try_lock()?;
        Ok(Some(lock))
    }

    /// Takes the files without an owner that have this client's mount point or its identity.
    pub(crate) fn adopt(&mut self, mut each: impl FnMut(Unsent)) -> io::Result<()> {
        let is_first = !std::mem::replace(&mut self.has_searched, true);
        let disk = match self.disk() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            disk => disk?,
        };
        let [filesystem, purpose, _, identity] = &self.name;
        for stem in stems(&*disk)? {
            let is_ours = |rest: &str| {
                rest.starts_with(&format!("-{purpose}-"))
                    || is_first && rest.ends_with(&format!("-{identity}"))
            };
            if self.owned.contains_key(&stem) || !stem.strip_prefix(filesystem).is_some_and(is_ours)
            {
                continue;
            }
            let lock = match self.lock(&stem) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                lock => lock?,
            };
            let failure = read(&*disk, &stem)
                .map(&mut each)
                .err()
                .filter(|error| error.kind() != io::ErrorKind::NotFound);
            if let Some(error) = &failure {
                tracing::error!(
                    "the saved changes in {}/{stem}.unsent cannot be applied: {error}",
                    self.folder.display()
                );
            }
            self.owned.insert(stem, (lock, failure.is_none()));
        }
        Ok(())
    }

    /// Replaces the client's files with one that has `unsent`, or with none. Returns its path.
    pub(crate) fn save(&mut self, unsent: &Unsent) -> io::Result<PathBuf> {
        let (own, is_empty) = (self.name.join("-"), unsent.entries.is_empty());
        let name = format!("{own}.unsent");
        let saved = Vec::from_iter(unsent.entries.iter().map(|entry| {
            (
                entry.origin,
                entry.step.number,
                entry.step.deferred.time,
                entry.step.is_void,
                entry.step.found.clone(),
            )
        }));
        if !is_empty && saved != self.saved {
            if !self.owned.contains_key(&own) {
                if self.disk.is_none() {
                    dfs_host::folder::create(&self.folder)?;
                    File::open(self.folder.join(".."))?.sync_all()?;
                }
                self.owned.insert(own.clone(), (self.lock(&own)?, true));
            }
            let body = postcard::to_stdvec(unsent).map_err(io::Error::other)?;
            disk::replace(
                &*self.disk()?,
                &name,
                &format!("{own}.new"),
                &[MAGIC, &Crc32c::of(&body).0.to_le_bytes(), &body],
            )?;
        }
        self.saved = saved;
        let replaced = self.owned.extract_if(.., |stem, (_, is_read)| {
            *is_read && (is_empty || *stem != own)
        });
        for (stem, _lock) in Vec::from_iter(replaced) {
            for extension in ["unsent", "new", "lock"] {
                disk::remove_if_there(&*self.disk()?, &format!("{stem}.{extension}"))?;
            }
            self.disk()?.sync_folder("")?;
        }
        Ok(self.folder.join(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_first_format_is_adopted_once_and_saved_anew() {
        let folder = tempfile::tempdir().unwrap();
        let open = |purpose| {
            Store::new(
                (folder.path().to_owned(), None),
                FilesystemId(Default::default()),
                [purpose, ""],
                Timestamp::EPOCH,
            )
        };
        let adopt = |store: &mut Store| {
            let mut all = Vec::new();
            store.adopt(|unsent| all.push(unsent)).unwrap();
            all
        };
        let mut first = open("here");
        std::fs::write(
            folder.path().join(first.name[..3].join("-") + ".unsent"),
            include_bytes!("legacy.unsent"),
        )
        .unwrap();
        let unsent = adopt(&mut first).remove(0);
        assert!(unsent.entries.iter().all(|entry| entry.step.is_void));
        first.save(&unsent).unwrap();
        assert!(adopt(&mut first).is_empty() && adopt(&mut open("here")).is_empty());
        drop(first);
        let [again] = &adopt(&mut open("elsewhere"))[..] else {
            panic!("one file remains")
        };
        assert_eq!(again.describe(), "/work/notes");
        assert_eq!(again.entries[2].segments, [(0, "late work".into())]);
    }
}
