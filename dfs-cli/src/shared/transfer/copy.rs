//! Copies operands as cp(1) reads them. One thread walks the trees, and others copy their files.

use super::{
    attributes::{Copier, Keep, Model},
    content::{Content, Links},
    entry::{Entry, Folder, Operand, Route},
    job::{Job, cannot},
    local,
};
use crate::{
    args::CopyOptions,
    shared::{admin::this_user, failure::Failure},
};
use dfs_client::tree::{Stat, Update, check_regular, draft_name, for_anyone, for_each, unless};
use dfs_proto::{attr::FileKind, change::Make};
use nix::errno::Errno;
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

/// A source other than a directory, its target, and the directory that waits for it.
type Task<'a> = (Entry, Entry, Option<Arc<Filling<'a>>>);

/// Copies the sources to the target, or into it if it is a directory.
pub(crate) fn copy(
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
    let (mut taken, links) = (HashSet::new(), Links::default());
    for sources in sources.chunks(at_once) {
        copy_at_once(
            job,
            options,
            sources,
            (target, is_inside),
            (&mut taken, &links),
        );
    }
    Ok(())
}

fn copy_at_once(
    job: &Job,
    options: CopyOptions,
    sources: &[Operand],
    (target, is_inside): (&Operand, bool),
    (taken, links): (&mut HashSet<String>, &Links),
) {
    let user = &match &target.route {
        Route::Session(session, _) => session.client.user.clone(),
        Route::Local | Route::Mount => this_user(),
    };
    let is_tree = options.copies_trees();
    let keep = match options.archive {
        true => Keep::All,
        false if is_tree || options.preserve => Keep::Modes,
        false => Keep::Nothing,
    };
    let copier = Copier { job, user, keep };
    let (files, queue) = sync_channel::<(FileKind, Task<'_>)>(QUEUE_MAX);
    let copy = |(kind, (from, to, _directory)): (FileKind, Task<'_>)| {
        job.report(copy_entry(copier, links, kind, &from, &to));
    };
    thread::scope(|scope| {
        scope.spawn(|| for_each(queue.into_iter(), (FILES_MAX, |_| {}), copy));
        let mut walk = Walk {
            copier,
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
pub(crate) fn measure(job: &Job, sources: &[Operand], is_tree: bool) {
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

/// Copies any entry but a directory.
fn copy_entry(
    copier: Copier<'_>,
    links: &Links,
    kind: FileKind,
    from: &Entry,
    to: &Entry,
) -> Result<(), Failure> {
    copier.job.check()?;
    let copy = || match kind {
        FileKind::File => copy_file(copier, from, to),
        _ => copy_special(copier, from, to).map_err(cannot("make", &to.shown)),
    };
    if copier.keep != Keep::All {
        return copy();
    }
    let source = from.stat().map_err(cannot("read", &from.shown))?;
    links.link_or(copier.job, (source, to), copy)
}

fn copy_file(copier: Copier<'_>, from: &Entry, to: &Entry) -> Result<(), Failure> {
    match open(copier.job, from)?.store(to, copier) {
        // Another copy has taken the draft for a leftover. The draft of an operand has no name.
        Err(Failure::Machine { source, .. }) if source.kind() == ErrorKind::NotFound => {
            open(copier.job, from)?.store(
                &Entry {
                    depth: 0,
                    ..to.clone()
                },
                copier,
            )
        }
        stored => stored,
    }
}

/// Copies a symbolic link, a pipe, a socket or a device.
fn copy_special(copier: Copier<'_>, from: &Entry, to: &Entry) -> io::Result<()> {
    let (inode, replaced) = (from.parent.inode(from.name()?)?, || {
        Error::other("another file has taken its place")
    });
    let source = Model::of(&*inode, inode.stat()?, copier.keep)?;
    let (what, mode) = match source.stat.kind {
        FileKind::Symlink => (Make::Symlink(from.parent.read_link(from.name()?)?), 0o777),
        FileKind::Fifo => (Make::Fifo, 0o600),
        FileKind::Socket => (Make::Socket, 0o600),
        FileKind::CharDevice => (Make::CharDevice(source.stat.rdev), 0o600),
        FileKind::BlockDevice => (Make::BlockDevice(source.stat.rdev), 0o600),
        FileKind::File | FileKind::Directory => return Err(replaced()),
    };
    to.place(|name| {
        to.parent.make(name, &what, mode)?;
        let copy = to.parent.inode(name)?;
        // Root must not give away a file that the directory's owner has linked there.
        match copy.stat()? {
            new if (new.kind, new.links) != (source.stat.kind, 1) => Err(replaced()),
            _ => copier.settle((&*copy, &to.shown), &source, None),
        }
    })
}

/// The walk over all sources.
struct Walk<'a> {
    copier: Copier<'a>,
    is_tree: bool,
    files: SyncSender<(FileKind, Task<'a>)>,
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
        let (job, shown) = (self.copier.job, &source.shown());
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
            let copier = Copier {
                keep: Keep::Nothing,
                ..self.copier
            };
            return Content { job, source, shown }.store(&resolve(FileKind::File)?, copier);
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
            FileKind::Directory => self.directory(from, to),
            _ if self.copier.keep == Keep::All
                || [FileKind::File, FileKind::Symlink].contains(&kind) =>
            {
                self.files
                    .send((kind, task))
                    .expect("the queue outlives the walk");
                Ok(())
            }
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
        let source = Model::of(&*from.directory, source, self.copier.keep).map_err(unreadable)?;
        let filling = Arc::new(self.prepare(to, source).map_err(unwritable)?);
        for (name, kind) in entries.iter().filter(|(name, _)| !name.is_draft()) {
            self.copier.job.check()?;
            let task = (
                from.entry(name),
                filling.folder.entry(name),
                Some(filling.clone()),
            );
            self.copier.job.report(self.entry(*kind, task));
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
            .make(&probe, &Make::Symlink("probe".into()), 0o777)?;
        let is_seen = from.directory.find(&probe).is_ok();
        top.directory
            .remove(&probe, FileKind::Symlink)
            .map(|()| is_seen)
    }

    /// Creates a target directory, or clears an existing one of drafts. Its owner may write it meanwhile.
    fn prepare(&mut self, to: &Entry, source: Model) -> io::Result<Filling<'a>> {
        let mode = for_anyone(source.rights.flat()) & 0o1777 | 0o700;
        let make = || to.parent.make(to.name()?, &Make::Directory, mode);
        let is_new = unless(ErrorKind::NotFound, to.stat())?.is_none()
            && unless(ErrorKind::AlreadyExists, make())?.is_some();
        let folder = to.enter()?;
        let (directory, target) = (&folder.directory, folder.directory.stat()?);
        self.top
            .get_or_insert_with(|| (folder.clone(), target.inode));
        let is_own = is_new || [0, target.uid].contains(&self.copier.user.uid);
        // An earlier copy has left a read-only directory.
        if is_own && (target.mode | source.stat.mode) & 0o200 == 0 {
            let mode = Some(target.mode | 0o700);
            directory.update(&Update {
                mode,
                ..Update::default()
            })?;
        }
        let present = (!is_new).then(|| directory.list().unwrap_or_default());
        for (name, kind) in present.iter().flatten().filter(|(name, _)| name.is_draft()) {
            // A leftover harms no copy.
            let _ = directory.remove(name, *kind);
        }
        let (copier, source) = (self.copier, is_own.then_some(source));
        Ok(Filling {
            is_new,
            copier,
            folder,
            source,
        })
    }
}

/// A target directory, which gets its attributes when its last entry is complete.
struct Filling<'a> {
    is_new: bool,
    copier: Copier<'a>,
    folder: Folder,
    /// `None` leaves another user's directory as it is.
    source: Option<Model>,
}

impl Drop for Filling<'_> {
    fn drop(&mut self) {
        let (
            Folder {
                directory, shown, ..
            },
            job,
        ) = (&self.folder, self.copier.job);
        if let (Some(source), Ok(())) = (&self.source, job.check()) {
            let settled = match self.copier.settle((&**directory, shown), source, None) {
                // A squashed root does not own the existing directories of root.
                Err(error) if error.kind() == ErrorKind::PermissionDenied && !self.is_new => Ok(()),
                settled => settled.and_then(|()| directory.sync()),
            };
            job.report(settled.map_err(cannot("set the attributes of", shown)));
        }
    }
}
