//! Copies operands as cp(1) reads them. One thread walks the trees, and others copy their files.

use super::{
    content::Content,
    job::{Job, cannot},
    local,
    operand::{Operand, Route},
    tree::{Entry, Folder, Stat, Update, check_regular, draft_name, is_draft, unless},
};
use crate::{admin::this_user, args::CopyOptions, failure::Failure};
use dfs_proto::{
    attr::{FileKind, SET_GROUP},
    service::User,
};
use nix::errno::Errno;
use parking_lot::Mutex;
use std::{
    collections::HashSet,
    fs::File,
    io::{self, Error, ErrorKind},
    sync::{
        Arc,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
};

/// The files that travel at once.
const FILES_MAX: usize = 8;
/// The files by which the walk may lead. Each can hold two directories open.
const QUEUE_MAX: usize = 128;

/// A source file, its target, and the directory that waits for it.
type Task<'a> = (Entry, Entry, Option<Arc<Filling<'a>>>);

/// Copies the sources to the target, or into it if it is a directory.
pub(super) fn copy(
    job: &Job,
    options: CopyOptions,
    sources: &[Operand],
    target: &Operand,
) -> Result<(), Failure> {
    let shown = target.shown();
    let failed = cannot("write", &shown);
    if let Some(stream) = target.stream(true).map_err(failed)? {
        for source in sources {
            job.check()?;
            job.report(print(job, source, &stream, &shown));
        }
        return Ok(());
    }
    let is_inside = match target.resolve(true).map_err(failed)?.enter() {
        Err(error) if sources.len() > 1 => return Err(failed(error)),
        Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => {
            false
        }
        entered => entered
            .map(|_| !options.no_target_directory)
            .map_err(failed)?,
    };
    // Where trees merge, the later one wins, so it must wait for the files of the earlier one.
    let names = HashSet::<_>::from_iter(sources.iter().filter_map(Operand::name));
    let at_once = if names.len() == sources.len() {
        names.len()
    } else {
        1
    };
    let mut taken = HashSet::new();
    for sources in sources.chunks(at_once) {
        copy_at_once(job, options, sources, (target, is_inside), &mut taken);
    }
    Ok(())
}

fn copy_at_once(
    job: &Job,
    options: CopyOptions,
    sources: &[Operand],
    (target, is_inside): (&Operand, bool),
    taken: &mut HashSet<String>,
) {
    let user = &match &target.route {
        Route::Session(session, _) => session.user.clone(),
        Route::Local | Route::Mount => this_user(),
    };
    let is_tree = options.recursive;
    let (files, queue) = sync_channel::<Task<'_>>(QUEUE_MAX);
    let queue = Mutex::new(queue);
    let next = || queue.lock().recv().ok();
    thread::scope(|scope| {
        for _ in 0..FILES_MAX {
            scope.spawn(|| {
                while let Some((from, to, _directory)) = next() {
                    job.report(copy_file(
                        job,
                        &from,
                        &to,
                        user,
                        is_tree || options.preserve,
                    ));
                }
            });
        }
        let mut walk = Walk {
            job,
            user,
            is_tree,
            files,
            taken,
            top: None,
        };
        for source in sources.iter().take_while(|_| job.check().is_ok()) {
            job.report(walk.operand(source, target, is_inside));
        }
    });
}

/// Sums the bytes of the sources for the progress bar. The copy reports their errors.
pub(super) fn measure(job: &Job, sources: &[Operand], is_tree: bool) {
    let resolved = sources
        .iter()
        .flat_map(|one| one.resolve(!is_tree || one.has_slash()));
    let (mut waiting, mut total) = (Vec::from_iter(resolved), 0);
    while let Some(entry) = waiting.pop() {
        match entry.stat() {
            Ok(stat) if stat.kind == FileKind::File => total = stat.stored.saturating_add(total),
            _ if is_tree && let Ok(folder) = entry.enter() => {
                let names = folder.directory.list().unwrap_or_default();
                waiting.extend(names.iter().rev().map(|(name, _)| folder.entry(name)));
            }
            _ => {}
        }
        job.progress(|progress| progress.at_least(total));
    }
}

fn open<'a>(job: &'a Job, from: &'a Entry) -> Result<Content<'a>, Failure> {
    let (source, shown) = (
        from.name().and_then(|name| from.parent.open(name)),
        &from.shown,
    );
    let source = source.map_err(cannot("read", shown))?;
    check_regular(source.stat().kind).map_err(cannot("read", shown))?;
    Ok(Content { job, source, shown })
}

fn print(job: &Job, source: &Operand, stream: &File, shown: &str) -> Result<(), Failure> {
    let from = source
        .resolve(true)
        .map_err(cannot("read", &source.shown()))?;
    open(job, &from)?.print(stream, shown)
}

fn copy_file(
    job: &Job,
    from: &Entry,
    to: &Entry,
    user: &User,
    preserves: bool,
) -> Result<(), Failure> {
    job.check()?;
    match open(job, from)?.store(to, user, preserves) {
        // Another copy has taken the draft for a leftover. The draft of an operand has no name.
        Err(Failure::Machine { source, .. }) if source.kind() == ErrorKind::NotFound => {
            open(job, from)?.store(
                &Entry {
                    depth: 0,
                    ..to.clone()
                },
                user,
                preserves,
            )
        }
        stored => stored,
    }
}

fn copy_link(from: &Entry, to: &Entry) -> io::Result<()> {
    let (times, target) = (from.stat()?.times, from.parent.read_link(from.name()?)?);
    let make = |name| to.parent.make_link(name, &target, times);
    let draft = draft_name();
    if unless(ErrorKind::AlreadyExists, make(to.name()?))?.is_some() {
        return Ok(());
    }
    make(&draft)?;
    let renamed = to.parent.rename(&draft, to.name()?);
    renamed.inspect_err(|_| drop(to.parent.remove(&draft, FileKind::Symlink)))
}

/// The walk over all sources.
struct Walk<'a> {
    job: &'a Job,
    user: &'a User,
    is_tree: bool,
    files: SyncSender<Task<'a>>,
    /// The targets of the operands that are files.
    taken: &'a mut HashSet<String>,
    /// The target of the present tree, with its inode.
    top: Option<(Folder, u64)>,
}

impl<'a> Walk<'a> {
    fn operand(
        &mut self,
        source: &Operand,
        target: &Operand,
        is_inside: bool,
    ) -> Result<(), Failure> {
        let (job, shown) = (self.job, &source.shown());
        let unreadable = cannot("read", shown);
        let refuse = |why: &str| Err(cannot("copy", shown)(Error::other(why)));
        let target = match source.name().filter(|_| is_inside) {
            Some(_) if shown == "-" => {
                return refuse("standard input has no name; name the file to write");
            }
            Some(name) => target.join(&name),
            None => target.clone(),
        };
        // Below the target, a tree follows no link: an earlier copy may have brought it.
        let follows = !(self.is_tree && is_inside && source.name().is_some());
        let resolve = |kind| match target.has_slash() && kind != FileKind::Directory {
            true => Err(Errno::ENOTDIR.into()),
            false => target.resolve(follows && kind != FileKind::Symlink),
        };
        let resolve = |kind| resolve(kind).map_err(cannot("write", &target.shown()));
        if (!self.is_tree || shown == "-")
            && let Some(stream) = source.stream(false).map_err(unreadable)?
        {
            let source = local::stream(stream).map_err(unreadable)?;
            return Content { job, source, shown }.store(
                &resolve(FileKind::File)?,
                self.user,
                false,
            );
        }
        let from = source
            .resolve(!self.is_tree || source.has_slash())
            .map_err(unreadable)?;
        let kind = from.stat().map_err(unreadable)?.kind;
        if kind == FileKind::Directory && !self.is_tree {
            return refuse("it is a directory; -r copies a tree");
        }
        if kind != FileKind::Directory && !self.taken.insert(target.shown()) {
            return refuse("an earlier source has the same name");
        }
        self.top = None;
        self.entry(kind, (from, resolve(kind)?, None))
    }

    fn entry(&mut self, kind: FileKind, task: Task<'a>) -> Result<(), Failure> {
        let (from, to, _) = &task;
        match kind {
            FileKind::File => {
                self.files.send(task).expect("the queue outlives the walk");
                Ok(())
            }
            FileKind::Directory => self.directory(from, to),
            FileKind::Symlink => copy_link(from, to).map_err(cannot("make the link", &to.shown)),
            _ => check_regular(kind).map_err(cannot("copy", &from.shown)),
        }
    }

    fn directory(&mut self, from: &Entry, to: &Entry) -> Result<(), Failure> {
        let (unreadable, unwritable) = (cannot("read", &from.shown), cannot("write", &to.shown));
        let from = from.enter().map_err(unreadable)?;
        let source = from.directory.stat().map_err(unreadable)?;
        if self.is_top(&from, source).map_err(unwritable)? {
            return Err(unwritable(Error::other(
                "a directory cannot be copied into itself",
            )));
        }
        let entries = from.directory.list().map_err(unreadable)?;
        let filling = Arc::new(self.prepare(to, source).map_err(unwritable)?);
        for (name, kind) in entries.iter().filter(|(name, _)| !is_draft(name)) {
            self.job.check()?;
            let task = (
                from.entry(name),
                filling.folder.entry(name),
                Some(filling.clone()),
            );
            self.job.report(self.entry(*kind, task));
        }
        Ok(())
    }

    /// Whether the walk has met its own target, through a mount. Equal inodes may be a coincidence.
    fn is_top(&self, from: &Folder, source: Stat) -> io::Result<bool> {
        let Some((top, _)) = self
            .top
            .as_ref()
            .filter(|(_, inode)| *inode == source.inode)
        else {
            return Ok(false);
        };
        let probe = draft_name();
        top.directory
            .make_link(&probe, &"probe".into(), source.times)?;
        let is_seen = from.directory.find(&probe).is_ok();
        top.directory
            .remove(&probe, FileKind::Symlink)
            .map(|()| is_seen)
    }

    /// Creates a target directory, or clears an existing one of drafts. Its owner may write it meanwhile.
    fn prepare(&mut self, to: &Entry, source: Stat) -> io::Result<Filling<'a>> {
        let make = || {
            to.parent
                .make_directory(to.name()?, source.mode & 0o1777 | 0o700)
        };
        let is_new = unless(ErrorKind::NotFound, to.stat())?.is_none()
            && unless(ErrorKind::AlreadyExists, make())?.is_some();
        let folder = to.enter()?;
        let (directory, target) = (&folder.directory, folder.directory.stat()?);
        self.top
            .get_or_insert_with(|| (folder.clone(), target.inode));
        let is_own = is_new || [0, target.uid].contains(&self.user.uid);
        let mode = source.mode | target.mode & SET_GROUP;
        // An earlier copy has left a read-only directory.
        let reopens = is_own && target.mode == mode && mode & 0o200 == 0;
        if reopens {
            directory.update(&Update {
                mode: Some(mode | 0o700),
                ..Update::default()
            })?;
        }
        let present = (!is_new).then(|| directory.list().unwrap_or_default());
        for (name, kind) in present.iter().flatten().filter(|(name, _)| is_draft(name)) {
            // A leftover harms no copy.
            let _ = directory.remove(name, *kind);
        }
        let update = is_own.then(|| Update {
            mode: (reopens || mode != target.mode).then_some(mode),
            times: Some(source.times),
            ..Update::default()
        });
        let job = self.job;
        Ok(Filling {
            is_new,
            job,
            folder,
            update,
        })
    }
}

/// A target directory, which gets its mode and times when its last entry is complete.
struct Filling<'a> {
    is_new: bool,
    job: &'a Job,
    folder: Folder,
    update: Option<Update>,
}

impl Drop for Filling<'_> {
    fn drop(&mut self) {
        if let (Some(update), Ok(())) = (&self.update, self.job.check()) {
            let failed = cannot("set the mode and times of", &self.folder.shown);
            let updated = match self.folder.directory.update(update) {
                // A squashed root does not own the existing directories of root.
                Err(error) if error.kind() == ErrorKind::PermissionDenied && !self.is_new => Ok(()),
                updated => updated,
            };
            self.job.report(updated.map_err(failed));
        }
    }
}
