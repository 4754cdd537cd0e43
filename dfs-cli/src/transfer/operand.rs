//! Resolves a path of the command line to an entry, as the kernel would.

use super::{entry::Entry, local::Local, session::Session};
use crate::{place::Place, text::printable};
use dfs_client::tree::{Directory, LINKS_MAX, Remote, unless};
use dfs_proto::name::Name;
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
pub(super) struct Operand {
    pub(super) typed: PathBuf,
    pub(super) route: Route,
    /// Whether the last name lies outside the mount to which it leads: the mount point, or a symbolic link.
    pub(super) is_entrance: bool,
}

impl Operand {
    pub(super) fn shown(&self) -> String {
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
