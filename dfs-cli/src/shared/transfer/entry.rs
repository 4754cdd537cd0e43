//! The entries and directories on a walk through a tree, which begins at a path of the command line.

use super::{local::Local, session::Session};
use crate::shared::{place::Place, text::printable};
use dfs_client::tree::{Directory, Inode, LINKS_MAX, Remote, Stat, draft_name, unless};
use dfs_proto::{attr::FileKind, name::Name};
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
};
use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Error, ErrorKind, Result},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{ffi::OsStrExt, fs::FileTypeExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

/// The deepest tree that is walked, as deep as a path of PATH_MAX bytes can lead.
const DEPTH_MAX: usize = 2048;

/// The way to an entry from its operand's directory. It holds none of the directories in between open.
#[derive(Clone)]
pub(super) struct Trail {
    top: Arc<dyn Directory>,
    names: Vec<Name>,
}

impl Trail {
    /// Finds the entry again.
    pub(super) fn follow(&self) -> Result<Box<dyn Inode>> {
        let (last, above) = self.names.split_last().ok_or(ErrorKind::IsADirectory)?;
        let parent = above
            .iter()
            .try_fold(self.top.clone(), |at, name| at.enter(name))?;
        parent.inode(last)
    }
}

/// A directory on a walk.
#[derive(Clone)]
pub(super) struct Folder {
    pub(super) directory: Arc<dyn Directory>,
    /// The path, for messages.
    pub(super) shown: String,
    trail: Trail,
    depth: usize,
}

impl Folder {
    pub(super) fn entry(&self, name: &Name) -> Entry {
        let mut trail = self.trail.clone();
        trail.names.push(name.clone());
        Entry {
            parent: self.directory.clone(),
            name: Some(name.clone()),
            shown: format!("{}/{name}", self.shown.trim_end_matches('/')),
            trail,
            depth: self.depth + 1,
        }
    }
}

/// A name in a directory, which need not exist.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) parent: Arc<dyn Directory>,
    /// `None` means the directory itself, as `.` does.
    pub(super) name: Option<Name>,
    /// The path, for messages.
    pub(super) shown: String,
    pub(super) trail: Trail,
    /// The number of directories between the operand and the entry.
    pub(super) depth: usize,
}

impl Entry {
    /// The entry of an operand.
    pub(super) fn new(parent: Arc<dyn Directory>, name: Option<Name>, shown: String) -> Entry {
        let (top, names) = (parent.clone(), Vec::from_iter(name.clone()));
        let (trail, depth) = (Trail { top, names }, 0);
        Entry {
            parent,
            name,
            shown,
            trail,
            depth,
        }
    }

    /// Lets `make` create the entry, in place of any other than a directory.
    pub(super) fn place(&self, make: impl Fn(&Name) -> Result<()>) -> Result<()> {
        if unless(ErrorKind::AlreadyExists, make(self.name()?))?.is_some() {
            return self.parent.sync();
        }
        let draft = draft_name();
        let placed = make(&draft).and_then(|()| self.parent.rename(&draft, self.name()?));
        placed.inspect_err(|_| drop(self.parent.remove(&draft, FileKind::File)))
    }

    pub(super) fn name(&self) -> Result<&Name> {
        self.name.as_ref().ok_or(ErrorKind::IsADirectory.into())
    }

    pub(super) fn stat(&self) -> Result<Stat> {
        match &self.name {
            Some(name) => self.parent.find(name),
            None => self.parent.stat(),
        }
    }

    pub(super) fn enter(&self) -> Result<Folder> {
        if self.depth > DEPTH_MAX {
            let why = format!("the tree is deeper than {DEPTH_MAX} directories");
            return Err(Error::other(why));
        }
        Ok(Folder {
            directory: match &self.name {
                Some(name) => self.parent.enter(name)?,
                None => self.parent.clone(),
            },
            shown: self.shown.clone(),
            trail: self.trail.clone(),
            depth: self.depth,
        })
    }
}

/// A directory, and perhaps a name in it.
type Found = (Arc<dyn Directory>, Option<Name>);

/// Duplicates standard input, unless the caller has closed it: an empty file must not replace the target then.
/// Rust's runtime reopens a closed descriptor on /dev/null with `O_RDWR`, whereas `< /dev/null` only reads.
fn standard_input() -> Result<OwnedFd> {
    let is_null = fs::read_link("/proc/self/fd/0").is_ok_and(|path| path == Path::new("/dev/null"));
    let flags = OFlag::from_bits_retain(fcntl(io::stdin(), FcntlArg::F_GETFL)?);
    if is_null && flags.contains(OFlag::O_RDWR) {
        return Err(Error::other(
            "standard input is closed; for an empty file, add `< /dev/null`",
        ));
    }
    io::stdin().as_fd().try_clone_to_owned()
}

/// The way to an operand's files.
#[derive(Clone)]
pub(super) enum Route {
    Local,
    /// The kernel leads to the cluster.
    Mount,
    Session(Arc<Session>, Place),
}

/// A path of the command line.
#[derive(Clone)]
pub(crate) struct Operand {
    pub(super) typed: PathBuf,
    pub(super) route: Route,
    /// Whether the last name lies outside the mount to which it leads: the mount point, or a symbolic link.
    pub(super) is_entrance: bool,
}

impl Operand {
    /// A path on this machine.
    pub(crate) fn local(path: &Path) -> Operand {
        Operand {
            typed: path.to_owned(),
            route: Route::Local,
            is_entrance: false,
        }
    }

    pub(crate) fn shown(&self) -> String {
        printable(self.typed.as_os_str().as_bytes())
    }

    /// The last name, unless the path ends with `.` or `..`, or is a root.
    pub(super) fn name(&self) -> Option<Name> {
        Name::new(last_of(&self.typed)).ok()
    }

    pub(super) fn has_slash(&self) -> bool {
        self.typed.as_os_str().as_bytes().ends_with(b"/")
    }

    /// The operand for a name in this directory.
    pub(super) fn join(&self, name: &Name) -> Operand {
        let mut joined = self.clone();
        joined.typed.push(OsStr::from_bytes(name.as_bytes()));
        if let Route::Session(_, place) = &mut joined.route {
            place.path = [&place.path, name.as_bytes()].join(&b'/');
        }
        joined
    }

    /// Opens the operand if it is a descriptor, a pipe or a device, which no rename may replace.
    pub(super) fn stream(&self, writes: bool) -> Result<Option<File>> {
        let path = &self.typed;
        let standard = match (&self.route, path.as_os_str().as_bytes()) {
            (Route::Local, b"-" | b"/dev/stdout") if writes => {
                io::stdout().as_fd().try_clone_to_owned()
            }
            (Route::Local, b"-" | b"/dev/stdin") => standard_input(),
            (Route::Local, _) => {
                let is_descriptor = ["/dev/fd", "/dev/stderr", "/proc/self/fd"]
                    .iter()
                    .any(|one| path.starts_with(one));
                return match fs::metadata(path).map(|found| found.file_type()) {
                    Ok(kind) if !kind.is_dir() && (is_descriptor || !kind.is_file()) => {
                        let appends = writes && !kind.is_block_device();
                        File::options()
                            .read(!writes)
                            .write(writes)
                            .append(appends)
                            .open(path)
                            .map(Some)
                    }
                    _ => Ok(None),
                };
            }
            _ => return Ok(None),
        };
        Ok(Some(standard?.into()))
    }

    /// Finds the directory of the last name. A symbolic link there is followed only with `follow`.
    pub(super) fn resolve(&self, follow: bool) -> Result<Entry> {
        let is_named = self.name().is_some();
        let (parent, name) = match &self.route {
            Route::Local => on_machine(self.typed.clone(), follow, false),
            Route::Mount => on_machine(self.typed.clone(), follow, true),
            Route::Session(session, place) => {
                let root = Remote::root(session.client.clone());
                match root.resolve(&place.path, place.mounted.as_deref(), follow || !is_named) {
                    // A symbolic link may lead into a snapshot, which only the mount shows.
                    Err(error)
                        if error.kind() == ErrorKind::NotFound && place.mounted.is_some() =>
                    {
                        on_machine(self.typed.clone(), follow, true)
                    }
                    found => found.map(|(parent, name)| (Arc::new(parent) as _, name)),
                }
            }
        }?;
        let entry = Entry::new(parent, name, self.shown());
        if self.has_slash() {
            unless(ErrorKind::NotFound, entry.enter())?;
        }
        if !is_named {
            entry.enter()?;
        }
        Ok(entry)
    }
}

/// The last component. Unlike [`Path::file_name`], it can be `.`.
fn last_of(path: &Path) -> &[u8] {
    let mut names = path.as_os_str().as_bytes().split(|byte| *byte == b'/');
    names.rfind(|name| !name.is_empty()).unwrap_or_default()
}

fn on_machine(mut path: PathBuf, follow: bool, is_durable: bool) -> Result<Found> {
    if follow {
        // The kernel refuses another user's link in a directory like /tmp.
        unless(ErrorKind::NotFound, fs::metadata(&path))?;
    }
    for _ in 0..=LINKS_MAX {
        let Ok(name) = Name::new(last_of(&path)) else {
            return Ok((Local::at(&path, is_durable)?, None));
        };
        path.pop();
        let parent = Local::at(&Path::new(".").join(&path), is_durable)?;
        match parent.read_link(&name) {
            Ok(target) if follow => path.push(OsStr::from_bytes(&target)),
            _ => return Ok((parent, Some(name))),
        }
    }
    Err(Errno::ELOOP.into())
}
