//! [`Bulk`]: calls for many files, which share requests and run in parallel.
//!
//! Removals, directories and small files go through the write-behind window, as those of `dfs put -r` do. Each call
//! waits for its delivery. Any file that the window cannot take goes through [`File`](super::File), beside others.

use super::{
    cluster::Remote,
    file::{Mode, NEW_MODE},
    filesystem::FileSystem,
    moves::remove_tree,
    parallel::for_each,
    session::Session,
    tree::{Directory, check_regular, draft_name, unless},
};
use crate::{
    file::draft::{WholeFile, deferring},
    fs::listing::DirectoryHandle,
};
use bytes::Bytes;
use dfs_proto::{attr::FileKind, change::Caller, id::InodeId, name::Name, service::User};
use nix::errno::Errno;
use parking_lot::Mutex;
use std::{
    any::Any,
    collections::BTreeMap,
    ffi::OsStr,
    io::{self, Error, ErrorKind},
    ops::ControlFlow,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The files that travel at once.
const FILES_AT_ONCE: usize = 16;
/// The first items of a long list, which run alone. They fetch the names and layouts that all threads would ask for.
const SCOUTS: usize = 4;
/// The most files that go alone between two requests for leases.
const ROUND_MAX: usize = 64;
/// The largest file in a batch. A larger one gets a block of its own, and so a faster stream.
const BATCHED_BYTES_MAX: usize = 1 << 20;
/// The bytes of one write, and so the work between two checks for a stop.
const PART_BYTES: usize = 1 << 20;

/// The first failure of a call for many files.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct BulkError {
    /// The file or directory that has failed.
    pub path: PathBuf,
    /// The cause.
    pub error: Error,
}

impl From<BulkError> for Error {
    fn from(failure: BulkError) -> Error {
        Error::new(failure.error.kind(), failure)
    }
}

type Entry = (PathBuf, Content);
type Result<T> = std::result::Result<T, BulkError>;

fn at(path: &Path) -> impl Fn(Error) -> BulkError + Copy {
    move |error| BulkError {
        path: path.to_owned(),
        error,
    }
}

/// The things that [`Bulk::write`] creates.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Content {
    /// A directory with its parents, as far as they are missing.
    Directory,
    /// A file with these bytes.
    Bytes(Bytes),
    /// A file that shares the bytes of this one.
    CopyOf(PathBuf),
}

/// The calls for many files, from [`FileSystem::bulk`]. Each ends at its first failure, but files after the failing
/// one may be under way by then.
#[derive(Debug)]
pub struct Bulk {
    dfs: FileSystem,
    is_stopped: AtomicBool,
}

impl FileSystem {
    /// Returns the calls for many files.
    pub fn bulk(&self) -> Bulk {
        Bulk {
            dfs: self.clone(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Creates or replaces `to` as [`FileSystem::write`] does, and returns its size. The copy shares the stored
    /// bytes of `from`, unless another quota counts it. A new file gets the permissions of `from`.
    pub fn copy(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<u64> {
        let (copy, size) = self.read_with(from, |source| {
            let copy = self.open_with(&to, Mode::Replace)?;
            copy.take_mode_of(source)?;
            copy.fill(source, || Ok(())).map(|size| (copy, size))
        })?;
        copy.close().map(|()| size)
    }

    /// Removes a directory with its content, or a file. It follows no symbolic link.
    pub fn remove_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.bulk()
            .remove(&[path], Some(usize::MAX))
            .map_err(|failure| failure.error)
    }
}

impl Bulk {
    /// Makes the calls of other threads fail soon, and all later ones. An unfinished file leaves no trace.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn check(&self) -> io::Result<()> {
        match self.is_stopped.load(Ordering::Relaxed) {
            true => Err(Errno::ECANCELED.into()),
            false => Ok(()),
        }
    }

    fn session(&self) -> &Session {
        &self.dfs.0.root.session
    }

    /// Makes a call for each item in parallel, and returns the results in order. They end early after a stop, or
    /// once a result `is_last`.
    pub fn map<T: Sync, R: Send>(
        &self,
        items: &[T],
        call: impl Fn(&FileSystem, &T) -> R + Sync,
        is_last: impl Fn(&R) -> bool + Sync,
    ) -> Vec<R> {
        let (results, has_ended) = (Mutex::new(BTreeMap::new()), AtomicBool::new(false));
        let goes_on = |_: &usize| !has_ended.load(Ordering::Relaxed) && self.check().is_ok();
        let scouts = if items.len() > ROUND_MAX { SCOUTS } else { 0 };
        for (numbers, threads) in [(0..scouts, 1), (scouts..items.len(), FILES_AT_ONCE)] {
            let threads = (threads, self.session().threads.on_wake);
            for_each(numbers.take_while(goes_on), threads, |number| {
                let result = call(&self.dfs, &items[number]);
                has_ended.fetch_or(is_last(&result), Ordering::Relaxed);
                results.lock().insert(number, result);
            });
        }
        Vec::from_iter(results.into_inner().into_values())
    }

    /// Creates files and directories. Each file appears whole, as with [`Mode::Replace`] or [`Mode::New`], and all are
    /// durable when the call returns. With `makes_parents`, a file gets the directories that it lacks.
    pub fn write(
        &self,
        entries: &[(PathBuf, Content)],
        mode: Mode,
        makes_parents: bool,
    ) -> Result<()> {
        let mut writer = Writer {
            bulk: self,
            mode,
            makes_parents,
            caller: self.session().present_caller(),
            changed: Changed::default(),
            round: Vec::new(),
            misses: (0, 1),
        };
        let added = entries.iter().try_for_each(|entry| writer.add(entry));
        let written = writer.end_round().and(added);
        writer.changed.settle(self.session(), true, written)
    }

    /// Removes the paths in their order, and follows no symbolic link at their ends. Without a `depth`, a directory
    /// is an error. With one, its entries go too, down to so many levels.
    pub fn remove<'a>(&self, paths: &'a [impl AsRef<Path>], depth: Option<usize>) -> Result<()> {
        let (mut changed, remover) = (Changed::default(), self.dfs.0.remover());
        let mut remove_path = |path: &'a Path| {
            let (parent, name) = self.dfs.entry(path).map_err(at(path))?;
            let kind = self.dfs.attr(path, false).map_err(at(path))?.kind;
            parent.check_change(&name).map_err(at(path))?;
            if kind == FileKind::Directory && depth.is_none() {
                return Err(at(path)(Errno::EISDIR.into()));
            }
            let remove = |parent: &dyn Directory, name: &Name, kind| {
                let parent: &Remote = (parent as &dyn Any)
                    .downcast_ref()
                    .expect("it is in the cluster");
                self.check()?;
                changed.note(parent, path);
                parent.remove_by(name, kind, &remover)
            };
            let mut failure = None;
            let report = |names: &[Name], outcome: io::Result<()>| {
                let Err(error) = outcome else {
                    return ControlFlow::Continue(());
                };
                let mut path = path.to_owned();
                path.extend(names.iter().map(|name| OsStr::from_bytes(name.as_bytes())));
                failure = Some(BulkError { path, error });
                ControlFlow::Break(())
            };
            remove_tree(
                (Arc::new(parent), name, kind),
                depth.unwrap_or(0),
                remove,
                report,
            );
            failure.map_or(Ok(()), Err)
        };
        let removed = deferring(|| paths.iter().try_for_each(|path| remove_path(path.as_ref())));
        changed.settle(self.session(), false, removed)
    }

    /// Stores one file as the single calls do.
    fn write_alone(&self, (path, content): &Entry, mode: Mode) -> Result<()> {
        let (open, mut failing) = (|| self.dfs.open_with(path, mode), path);
        let filled = match content {
            Content::Directory => return self.dfs.create_dir_all(path).map_err(at(path)),
            Content::Bytes(bytes) => open().and_then(|file| {
                let write =
                    |offset, part| self.check().and_then(|()| file.write_all_at(part, offset));
                bytes.chunks(PART_BYTES).try_fold(0, write).map(|_| file)
            }),
            Content::CopyOf(from) => {
                failing = from;
                self.dfs.read_with(from, |source| {
                    let copy =
                        open().and_then(|file| file.fill(source, || self.check()).map(|_| file));
                    let is_of_source =
                        |error: &Error| error.kind() == ErrorKind::StaleNetworkFileHandle;
                    copy.inspect_err(|error| {
                        failing = if is_of_source(error) { from } else { path }
                    })
                })
            }
        };
        let file = filled.map_err(at(failing))?;
        // After a stop during the longest step, the file gets no name.
        let synced = file.sync_all().and_then(|()| self.check());
        synced.and_then(|()| file.close()).map_err(at(path))
    }
}

/// The directories with deferred changes, each with the first path that concerns it.
#[derive(Default)]
struct Changed<'a>(BTreeMap<InodeId, (DirectoryHandle, &'a Path)>);

impl<'a> Changed<'a> {
    /// Call this before the change, so that the handle reports its loss.
    fn note(&mut self, directory: &Remote, path: &'a Path) {
        let open = || (directory.session.dfs.open_directory(directory.inode), path);
        self.0.entry(directory.inode).or_insert_with(open);
    }

    /// Waits until the master has the changes, if it `syncs` on its disk. Adds their failure to the call's `result`.
    fn settle(self, session: &Session, syncs: bool, result: Result<()>) -> Result<()> {
        // A second wait for a silent cluster would double the timeout.
        let is_silent = result
            .as_ref()
            .is_err_and(|failure| failure.error.kind() == ErrorKind::TimedOut);
        let Some((_, first)) = self.0.values().next().filter(|_| !is_silent) else {
            return result;
        };
        let directories = Vec::from_iter(self.0.keys().copied());
        session
            .wait(session.dfs.deliver(&directories, syncs))
            .map_err(at(first))?;
        // An unreported loss would fail a later call.
        let check = |(handle, path): &(_, &Path)| {
            session
                .wait(session.dfs.check_directory(handle))
                .map_err(at(path))
        };
        self.0
            .values()
            .map(check)
            .fold(Ok(()), Result::and)
            .and(result)
    }
}

/// One call of [`Bulk::write`].
struct Writer<'a> {
    bulk: &'a Bulk,
    mode: Mode,
    makes_parents: bool,
    caller: Caller,
    changed: Changed<'a>,
    /// The files that will go alone, in parallel, each with its directory and name.
    round: Vec<(&'a Entry, (InodeId, Name))>,
    /// The small files of this round, and the number that ends it. The first one obtains the space and the block
    /// that batches need. The number doubles while batches stay impossible.
    misses: (usize, usize),
}

impl<'a> Writer<'a> {
    fn add(&mut self, entry: &'a Entry) -> Result<()> {
        let ((path, content), dfs) = (entry, &self.bulk.dfs);
        self.bulk.check().map_err(at(path))?;
        if let Content::Directory = content {
            return self.make_directories(path, path);
        }
        let place = match (dfs.place_of_file(path, self.mode), path.parent()) {
            (Err(error), Some(parent))
                if error.kind() == ErrorKind::NotFound && self.makes_parents =>
            {
                self.make_directories(parent, path)?;
                dfs.place_of_file(path, self.mode)
            }
            (place, _) => place,
        };
        let (parent, name) = place.map_err(at(path))?;
        let place = (parent.inode, name.clone());
        if self.round.iter().any(|(_, taken)| *taken == place) {
            self.end_round()?;
        }
        let small = match content {
            Content::Bytes(bytes) => Some(bytes).filter(|bytes| bytes.len() <= BATCHED_BYTES_MAX),
            _ => None,
        };
        if self
            .defer((&parent, &name), path, small)
            .map_err(at(path))?
        {
            self.misses.1 = 1;
            return Ok(());
        }
        self.round.push((entry, place));
        self.misses.0 += usize::from(small.is_some());
        match self.misses.0 >= self.misses.1 || self.round.len() >= ROUND_MAX {
            true => self.end_round(),
            false => Ok(()),
        }
    }

    fn make_directories(&mut self, directory: &Path, path: &'a Path) -> Result<()> {
        // A file of the round may be in the way.
        self.end_round()?;
        let dfs = &self.bulk.dfs;
        let made =
            deferring(|| dfs.create_dir_all(directory)).and_then(|()| dfs.attr(directory, true));
        self.changed
            .note(&dfs.0.root.other(made.map_err(at(path))?.inode, None), path);
        Ok(())
    }

    /// Checks that the caller may store a file, and returns whether its `small` content has entered a batch.
    fn defer(
        &mut self,
        (parent, name): (&Remote, &Name),
        path: &'a Path,
        small: Option<&Bytes>,
    ) -> io::Result<bool> {
        let old = unless(ErrorKind::NotFound, parent.lookup(name))?;
        match &old {
            Some(_) if self.mode == Mode::New => return Err(Errno::EEXIST.into()),
            Some(old) => check_regular(old.kind).and_then(|()| parent.require(User::WRITE, old))?,
            None => parent.check_change(name)?,
        }
        let (Some(content), true) = (small, parent.may_change(name)?) else {
            return Ok(false);
        };
        let file = WholeFile {
            parent: parent.inode,
            name,
            mode: NEW_MODE,
            caller: self.caller,
            content,
            replaced: old.as_ref().map(|old| (old, draft_name())),
        };
        self.changed.note(parent, path);
        let session = &parent.session;
        deferring(|| session.wait(session.dfs.defer_whole(&file, self.misses.0 == 0)))
    }

    fn end_round(&mut self) -> Result<()> {
        let (round, bulk, mode) = (std::mem::take(&mut self.round), self.bulk, self.mode);
        self.misses = (0, (self.misses.0 * 2).max(self.misses.1).min(ROUND_MAX));
        let results = bulk.map(
            &round,
            |_, (entry, _)| bulk.write_alone(entry, mode),
            Result::is_err,
        );
        let skipped = round.get(results.len());
        results.into_iter().collect::<Result<()>>()?;
        skipped.map_or(Ok(()), |((path, _), _)| bulk.check().map_err(at(path)))
    }
}
