//! Retains unsent changes in a file on this machine, so that the next start can apply them.
//!
//! A client owns a file while it holds the lock on the `.lock` file beside it.
//! docs/internals/on-disk.md has the format.

use crate::{
    core::Core,
    error::Error,
    link::{Step, Steps},
};
use dfs_proto::checksum::Crc32c;
use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Mutex, task::spawn_blocking, time::sleep};

/// The first bytes of a file, with the format's version.
const MAGIC: &[u8] = b"dfs-unsent-1\n";

/// The interval between updates of the file, and the age at which a window counts as unsent.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Updates between two searches for files. An earlier mount may still be stopping.
const SEARCH_EVERY: u32 = 5;

/// The number of paths that a message names.
const NAMED_MAX: usize = 50;

/// A client's files of unsent changes. It saves nothing until it is opened.
#[derive(Debug, Default)]
pub(crate) struct Store(Mutex<Option<Folder>>);

#[derive(Debug)]
struct Folder {
    path: PathBuf,
    /// Names the file system and the mount point.
    prefix: String,
    /// The file that has the backlog, with its lock.
    own: Option<(PathBuf, File)>,
    /// The backlog's revision and the window's last change in that file.
    saved: Option<(u64, u64)>,
    /// The locks of files that only a later start should try again.
    shelved: Vec<File>,
    /// The last search failed, which is logged once.
    is_unreadable: bool,
    /// Set while the file has changes. A successor would apply them twice.
    mark: Option<dfs_host::journal::Recorded>,
}

fn encode(steps: &Steps) -> io::Result<Vec<u8>> {
    let body = postcard::to_stdvec(steps).map_err(io::Error::other)?;
    Ok([MAGIC, &Crc32c::of(&body).0.to_le_bytes(), &body].concat())
}

fn decode(bytes: &[u8]) -> io::Result<Steps> {
    let parts = bytes
        .strip_prefix(MAGIC)
        .and_then(<[u8]>::split_first_chunk);
    let whole = parts.filter(|(sum, body)| Crc32c::of(body).0 == u32::from_le_bytes(**sum));
    let steps = whole.and_then(|(_, body)| postcard::from_bytes(body).ok());
    steps.ok_or_else(|| io::Error::other("the file is damaged, or from a later release"))
}

fn create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

/// Takes the ownership of a file.
fn lock(path: &Path) -> io::Result<File> {
    let lock = create(&path.with_extension("lock"))?;
    lock.try_lock()?;
    Ok(lock)
}

/// Takes the ownership of the files with this prefix that have no owner, oldest first.
fn unowned(folder: &Path, prefix: &str) -> io::Result<Vec<(PathBuf, File)>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let is_ours = |name: &str| name.starts_with(prefix) && name.ends_with(".unsent");
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(is_ours) {
            continue;
        }
        let path = entry.path();
        match lock(&path) {
            Ok(lock) if path.exists() => found.push((path, lock)),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
    found.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found)
}

/// Replaces a file atomically and durably.
fn write(path: &Path, steps: &Steps) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = create(&new)?;
    file.write_all(&encode(steps)?)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    let mut folders = path.ancestors().skip(1).take(2);
    folders.try_for_each(|folder| File::open(folder)?.sync_all())
}

fn remove(path: &Path) {
    for extension in ["unsent", "new", "lock"] {
        // A file that remains is replayed again, which overwrites nothing.
        let _ = fs::remove_file(path.with_extension(extension));
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

fn describe(steps: &Steps) -> String {
    let paths = steps.paths();
    let named = paths[..paths.len().min(NAMED_MAX)].join(", ");
    match paths.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

impl Folder {
    fn new(core: &Core, path: PathBuf) -> Option<Folder> {
        let filesystem = core.master.filesystem().get().copied()?;
        let purpose = Crc32c::of(core.settings.purpose.as_bytes()).0;
        Some(Folder {
            path,
            prefix: format!("{filesystem}-{purpose:08x}-"),
            own: None,
            saved: None,
            shelved: Vec::new(),
            is_unreadable: false,
            mark: None,
        })
    }

    /// Writes `steps` to the client's file, or removes it if there are none.
    async fn save(&mut self, core: &Core, steps: Steps) -> io::Result<Option<PathBuf>> {
        if steps.queue.is_empty() {
            if let Some((path, lock)) = self.own.take() {
                spawn_blocking(move || (remove(&path), lock)).await?;
            }
            self.mark = None;
            return Ok(None);
        }
        self.mark = Some(
            core.master
                .journal
                .write(&crate::record::Record::Unrecorded),
        );
        let path = match &self.own {
            Some((path, _)) => path.clone(),
            None => {
                // The names sort by age.
                let (folder, time) = (self.path.clone(), core.master.now().as_nanos());
                let path = folder.join(format!("{}{time:020}.unsent", self.prefix));
                let own = blocking(move || {
                    dfs_host::folder::create(&folder)?;
                    lock(&path).map(|lock| (path, lock))
                });
                self.own.insert(own.await?).0.clone()
            }
        };
        blocking(move || write(&path, &steps).map(|()| Some(path))).await
    }

    /// Saves the backlog and an overdue window, if they have changed.
    async fn update(&mut self, core: &Core) -> io::Result<()> {
        let backlog = &core.master.backlog;
        let session = core.master.live_session();
        let (state, mut steps) = {
            // The window's lock keeps its changes from moving to the backlog in between.
            let window = session.as_ref().map(|session| session.window.lock());
            let queue = window.as_ref().map(|window| &window.queue);
            let queue =
                queue.filter(|q| q.since().is_some_and(|at| at + SAVE_INTERVAL <= core.now()));
            let state = (backlog.revision(), queue.map_or(0, |queue| queue.last()));
            if self.saved == Some(state) {
                return Ok(());
            }
            let mut steps = backlog.with(|steps| steps.clone());
            steps.append(queue.map(|queue| queue.steps()).unwrap_or_default());
            (state, steps)
        };
        if !steps.queue.is_empty() {
            steps.learn_places(&core.attrs.places());
        }
        self.save(core, steps).await?;
        self.saved = Some(state);
        Ok(())
    }

    /// Moves the changes in files without an owner to the backlog.
    async fn search(&mut self, core: &Core) {
        let (folder, prefix) = (self.path.clone(), self.prefix.clone());
        let found = blocking(move || unowned(&folder, &prefix)).await;
        if !std::mem::replace(&mut self.is_unreadable, found.is_err())
            && let Err(error) = &found
        {
            let path = self.path.display();
            tracing::error!("saved changes in {path} cannot be read; retrying: {error}");
        }
        for (path, lock) in found.unwrap_or_default() {
            let file = path.clone();
            let steps = blocking(move || decode(&fs::read(file)?)).await;
            match steps {
                Ok(steps) => {
                    tracing::info!("applying saved changes of {}", describe(&steps));
                    core.master.backlog.append(steps);
                    if self.own.is_none() {
                        self.own = Some((path, lock));
                    } else if self.update(core).await.is_ok() {
                        remove(&path);
                    } else {
                        self.shelved.push(lock);
                    }
                }
                Err(error) => {
                    let path = path.display();
                    tracing::error!("the saved changes in {path} cannot be applied: {error}");
                    self.shelved.push(lock);
                }
            }
        }
    }
}

/// The deferred changes of a crashed process, while its successor sends them.
pub(crate) struct Inherited(Option<Folder>, Steps);

impl Inherited {
    /// Saves the changes, and invalidates the journal: a further successor would apply them twice.
    pub(crate) async fn save(core: &Core, folder: Option<PathBuf>, steps: Steps) -> Inherited {
        let mut folder = folder.and_then(|path| Folder::new(core, path));
        if !steps.queue.is_empty() {
            if let Some(folder) = &mut folder {
                // `end` tries again, and reports a failure.
                let _ = folder.save(core, steps.clone()).await;
            }
            core.master.journal.invalidate();
        }
        Inherited(folder, steps)
    }

    /// Removes the file if the changes are applied, and otherwise leaves it to the next mount.
    pub(crate) async fn end(mut self, core: &Core, is_applied: bool) {
        let steps = if is_applied { Steps::default() } else { self.1 };
        if let Some(left) = Store::leave(self.0.as_mut(), core, steps).await {
            tracing::error!("{left}");
        }
    }
}

impl Store {
    /// Starts to use a folder, and loads the changes that are saved there. Returns false if the store
    /// is open already.
    pub(crate) async fn open(&self, core: &Core, path: PathBuf) -> bool {
        let mut folder = self.0.lock().await;
        let Some(new) = Folder::new(core, path).filter(|_| folder.is_none()) else {
            return false;
        };
        let folder = folder.insert(new);
        folder.search(core).await;
        true
    }

    /// Keeps the file current, so that a crash during an outage loses no change. Never returns.
    pub(crate) async fn run(self: Arc<Self>, core: Arc<Core>) {
        let mut has_failed = false;
        for round in (1..=SEARCH_EVERY).cycle() {
            sleep(SAVE_INTERVAL).await;
            let (store, core) = (self.clone(), core.clone());
            // A cancelled write would race with the last one, at the shutdown.
            let updated = tokio::spawn(async move {
                let Some(folder) = &mut *store.0.lock().await else {
                    return Ok(());
                };
                if round == SEARCH_EVERY {
                    folder.search(&core).await;
                }
                let updated = folder.update(&core).await;
                updated.map_err(|error| format!("{}: {error}", folder.path.display()))
            });
            let failure = updated.await.ok().and_then(Result::err);
            if !std::mem::replace(&mut has_failed, failure.is_some())
                && let Some(failure) = failure
            {
                tracing::warn!("unsent changes cannot be saved in {failure}");
            }
        }
    }

    /// Saves the backlog for the next start. Describes it, unless it is empty.
    async fn leave(folder: Option<&mut Folder>, core: &Core, steps: Steps) -> Option<String> {
        let paths = (!steps.queue.is_empty()).then(|| describe(&steps));
        let saved = match folder {
            Some(folder) => {
                let saved = folder.save(core, steps).await;
                folder
                    .shelved
                    .extend(folder.own.take().map(|(_, lock)| lock));
                saved.map_err(|error| format!("{}: {error}", folder.path.display()))
            }
            None => Err("no folder is set for them".to_owned()),
        };
        let paths = paths?;
        Some(match saved {
            Ok(path) => format!(
                "the changes of {paths} have not reached the cluster. They are saved in {}, and the \
                 next mount on the same directory applies them",
                path.unwrap_or_default().display()
            ),
            Err(why) => format!(
                "the changes of {paths} are lost: they have not reached the cluster, and cannot be \
                 saved ({why})"
            ),
        })
    }

    /// Updates the file at once. After a crash, a stale one would be replayed into conflicts.
    pub(crate) async fn update(&self, core: &Core) {
        if let Some(folder) = &mut *self.0.lock().await {
            // The next periodic update logs a failure.
            let _ = folder.update(core).await;
        }
    }

    /// Stops the replay of a backlog that the master refuses for good.
    pub(crate) async fn shelve(&self, core: &Core, error: &Error) {
        let mut folder = self.0.lock().await;
        let backlog = &core.master.backlog;
        let inodes: Vec<_> = backlog.with(|s| s.queue.iter().flat_map(Step::inodes).collect());
        core.master.lost.record_unapplied(inodes, core.now());
        if let Some(left) = Store::leave(folder.as_mut(), core, backlog.take()).await {
            tracing::error!("the master refuses a replay ({error}): {left}");
        }
    }

    /// Saves the backlog at the shutdown, and releases all files. Describes it, unless it is empty.
    pub(crate) async fn close(&self, core: &Core) -> Option<String> {
        let mut folder = self.0.lock().await.take();
        Store::leave(folder.as_mut(), core, core.master.backlog.take()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::{Action, Seen};
    use dfs_proto::{id::InodeId, name::Name, time::Timestamp};

    fn steps() -> Steps {
        let mut steps = Steps::default();
        steps.push(Step {
            action: Action::Write {
                segments: vec![(2, "ab".into())],
                kill_privileges: true,
            },
            time: Timestamp::EPOCH,
            subject: Seen {
                inode: InodeId(7),
                version: 3,
                truncations: 1,
                mode: 0o44,
                uid: 5,
                gid: 6,
                is_removed: false,
            },
            replaced: None,
        });
        steps
            .places
            .insert(InodeId(7), (InodeId::ROOT, Name::new(b"f").unwrap()));
        steps
    }

    #[test]
    fn golden_bytes() {
        let body =
            b"\x01\x01\x01\x02\x02ab\x01\0\0\x07\x03\x01\x24\x05\x06\0\0\x01\x07\x01\x01f\0\0\0";
        let file = [MAGIC, &Crc32c::of(body).0.to_le_bytes(), body].concat();
        assert_eq!(encode(&steps()).unwrap(), file);
        assert_eq!(describe(&decode(&file).unwrap()), "/f");
    }

    #[test]
    fn a_search_skips_owned_files_and_reports_other_failures() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        assert!(unowned(&at("absent"), "a-").unwrap().is_empty());
        for name in ["a-2.unsent", "a-1.unsent", "a-3.unsent", "b-1.unsent"] {
            write(&at(name), &steps()).unwrap();
        }
        let _owner = lock(&at("a-3.unsent")).unwrap();
        let found = unowned(folder.path(), "a-").unwrap();
        let paths: Vec<_> = found.iter().map(|(path, _)| path.clone()).collect();
        assert_eq!(paths, [at("a-1.unsent"), at("a-2.unsent")]);
        unowned(&at("a-1.unsent"), "a-").unwrap_err();
        fs::create_dir(at("b-1.lock")).unwrap();
        unowned(folder.path(), "b-").unwrap_err();
    }

    #[test]
    fn a_damaged_file_is_refused() {
        let file = encode(&steps()).unwrap();
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 1;
            assert!(
                decode(&flipped).is_err() && decode(&file[..at]).is_err(),
                "{at}"
            );
        }
    }
}
