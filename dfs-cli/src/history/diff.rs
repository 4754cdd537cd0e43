//! `dfs diff`: compares two instants of a tree through `.snapshot`, as the caller. It reads no content.

use super::instant::{Instant, unknown};
use crate::{
    args,
    deadline::{self, in_time},
    failure::{Failure, machine},
    listing, mounts,
    text::{count, printable, shell_word, verbatim},
};
use dfs_host::report::{is_snapshot_time, snapshot_time};
use serde_json::json;
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, Metadata},
    io::{self, Write},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

/// A path of a mount.
struct Subject {
    point: PathBuf,
    path: PathBuf,
    snapdir: OsString,
}

impl Subject {
    fn of(args: &args::Diff) -> Result<Subject, Failure> {
        let absolute = std::path::absolute(&args.path).map_err(machine("name the path"))?;
        let all = mounts::table()?;
        let found = mounts::enter(&absolute, &all, |at| fs::read_link(at).ok());
        let (mount, _) = found.ok_or_else(|| {
            Failure::Declined(format!(
                "{} is not in a dfs mount; `dfs mounts` lists them",
                shell_word(&args.path)
            ))
        })?;
        // The last names may be removed.
        let present = absolute
            .ancestors()
            .find_map(|at| Some((at, in_time(|| at.canonicalize()).ok()?)));
        let (at, real) = present.unwrap_or((&absolute, absolute.clone()));
        if in_time(|| real.metadata()).is_ok_and(|found| found.ino() >> 63 == 1) {
            let why = "this path is in a snapshot; name the present one, with --from and --to";
            return Err(Failure::Declined(why.to_owned()));
        }
        let path = real
            .iter()
            .chain(absolute.strip_prefix(at).expect("is an ancestor"))
            .collect();
        Ok(Subject {
            point: mount.point.clone(),
            path,
            snapdir: args.snapdir.clone(),
        })
    }

    /// The hidden directories from the path upwards, each with the rest of the path. A real entry has a small number.
    fn snapdirs(&self) -> Result<Vec<(PathBuf, &Path)>, Failure> {
        let mut found = Vec::new();
        for at in self
            .path
            .ancestors()
            .take_while(|at| at.starts_with(&self.point))
        {
            let snapdir = at.join(&self.snapdir);
            if visible(&snapdir)?.is_some_and(|found| found.ino() >> 63 == 1) {
                found.push((snapdir, self.path.strip_prefix(at).expect("is an ancestor")));
            }
        }
        Ok(found)
    }

    /// The path in a snapshot. A directory that has moved brings along its past.
    fn at(&self, text: &str) -> Result<PathBuf, Failure> {
        let snapdirs = self.snapdirs()?;
        let (top, _) = snapdirs.last().ok_or_else(|| {
            Failure::Declined("this mount shows no snapshots: upgrade all masters first, run `dfs reload`, or name its --snapdir".to_owned())
        })?;
        let names = listing::entries(top)?;
        let names = BTreeSet::from_iter(
            names
                .iter()
                .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())),
        );
        let name = match Instant::parse(text)? {
            Instant::Name(name) => names.get(&name).ok_or_else(|| unknown(&name))?,
            Instant::Time(time) => {
                let found = names
                    .range(..=snapshot_time(time))
                    .rfind(|name| is_snapshot_time(name.as_bytes()));
                found.ok_or_else(|| {
                    Failure::Declined(format!(
                        "no snapshot is as old as {text:?}; `dfs snapshot list` shows them"
                    ))
                })?
            }
        };
        for (snapdir, rest) in &snapdirs {
            let tree = snapdir.join(name);
            if visible(&tree)?.is_some_and(|found| found.is_dir()) {
                return Ok(tree.iter().chain(*rest).collect());
            }
        }
        Err(unknown(name))
    }
}

/// Like [`stat`], but also `None` for a path that is hidden from this user.
fn visible(path: &Path) -> Result<Option<Metadata>, Failure> {
    match stat(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        found => found.map_err(machine(format!("look up {}", shell_word(path)))),
    }
}

/// The attributes of a path, or `None` if it does not exist.
fn stat(path: &Path) -> io::Result<Option<Metadata>> {
    match in_time(|| path.symlink_metadata()) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        found => found.map(Some),
    }
}

fn differs(old: &Metadata, new: &Metadata) -> bool {
    let of_directory = |one: &Metadata| (one.mode(), one.uid(), one.gid());
    let of_file = |one: &Metadata| {
        (
            one.file_type(),
            one.created().ok(),
            one.len(),
            one.ctime(),
            one.ctime_nsec(),
        )
    };
    match old.is_dir() {
        true => of_directory(old) != of_directory(new),
        false => of_file(old) != of_file(new),
    }
}

struct Comparison<'a> {
    args: &'a args::Diff,
    roots: [PathBuf; 2],
    out: &'a mut dyn Write,
    /// The differences so far, and the paths that could not be compared.
    found: u64,
    unread: u64,
}

impl Comparison<'_> {
    fn report(&mut self, change: &str, path: &Path, is_directory: bool) -> io::Result<()> {
        let own = if is_directory {
            OsString::from(".")
        } else {
            self.args.path.clone().into()
        };
        let path = Some(path.as_os_str())
            .filter(|path| !path.is_empty())
            .unwrap_or(&own)
            .as_bytes();
        let slash = if is_directory { "/" } else { "" };
        self.found += 1;
        if self.args.json {
            let path = verbatim(path);
            let object = json!({ "change": change, "path": path, "directory": is_directory });
            write!(
                self.out,
                "{}{object}",
                if self.found == 1 { "[" } else { "," }
            )
        } else if self.args.null {
            self.out
                .write_all(&[change.as_bytes(), b"\t", path, slash.as_bytes(), b"\0"].concat())
        } else {
            writeln!(self.out, "{change:<8} {}{slash}", printable(path))
        }
    }

    /// Reports one path, and returns the names below it that remain to be compared.
    fn visit(&mut self, path: &Path) -> io::Result<io::Result<BTreeSet<OsString>>> {
        let both = self
            .roots
            .each_ref()
            .map(|root| PathBuf::from_iter(root.iter().chain(path)));
        let (old, new) = match (stat(&both[0]), stat(&both[1])) {
            (Ok(old), Ok(new)) => (old, new),
            // A file leaves a snapshot only after a change.
            (Err(error), Ok(new))
                if error.raw_os_error() == Some(libc::EIO) && self.args.to.is_none() =>
            {
                self.report(new.map_or("removed", |_| "changed"), path, false)?;
                return Ok(Ok(BTreeSet::new()));
            }
            (Err(error), _) | (_, Err(error)) => return Ok(Err(error)),
        };
        let mut names = BTreeSet::new();
        match (&old, &new) {
            (Some(old), Some(new)) if old.is_dir() == new.is_dir() => {
                if differs(old, new) {
                    self.report("changed", path, old.is_dir())?;
                }
                for side in both.iter().filter(|_| old.is_dir()) {
                    match listing::try_entries(side) {
                        Ok(listed) => names.extend(
                            listed
                                .iter()
                                .filter_map(|path| path.file_name())
                                .map(OsString::from),
                        ),
                        Err(error) => return Ok(Err(error)),
                    }
                }
            }
            _ => {
                for (change, side) in [("removed", &old), ("added", &new)] {
                    side.iter()
                        .try_for_each(|found| self.report(change, path, found.is_dir()))?;
                }
            }
        }
        Ok(Ok(names))
    }

    fn run(&mut self) -> io::Result<()> {
        let mut pending = vec![PathBuf::new()];
        while let Some(path) = pending.pop() {
            match self.visit(&path)? {
                Ok(names) => pending.extend(names.into_iter().rev().map(|name| path.join(name))),
                Err(error) => {
                    self.unread += 1;
                    eprintln!(
                        "dfs: cannot compare {}: {error}",
                        printable(self.args.path.join(path).as_os_str().as_bytes())
                    );
                }
            }
        }
        match self.args.json {
            true => writeln!(self.out, "{}]", if self.found == 0 { "[" } else { "" }),
            false => Ok(()),
        }
    }
}

/// Runs `dfs diff`.
pub(crate) fn run(args: &args::Diff, out: &mut dyn Write) -> Result<(), Failure> {
    deadline::watch(deadline::USUAL);
    let subject = Subject::of(args)?;
    let new = args
        .to
        .as_ref()
        .map_or(Ok(subject.path.clone()), |to| subject.at(to))?;
    let roots = [subject.at(&args.from)?, new];
    let failed = |why: String| Failure::NotUndone {
        path: printable(args.path.as_os_str().as_bytes()),
        why,
    };
    if roots.iter().all(|root| matches!(stat(root), Ok(None))) {
        return Err(failed(
            "it exists at neither time; check the path".to_owned(),
        ));
    }
    let mut comparison = Comparison {
        args,
        roots,
        out,
        found: 0,
        unread: 0,
    };
    comparison.run().map_err(machine("print"))?;
    match comparison.unread {
        0 => Ok(()),
        paths => Err(failed(format!(
            "{} could not be compared: you may not read them, or a snapshot lacks their content",
            count(paths, "path")
        ))),
    }
}
