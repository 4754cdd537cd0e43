//! `dfs diff`: compares two instants of a tree, as the caller. It reads no content.
//!
//! The command finds both instants through `.snapshot`, and the master compares them.

use crate::{
    args,
    shared::{
        admin::{Admin, PAGE_TIMEOUT, ask_patiently, retry::Retry, this_user},
        deadline::{self, in_time},
        failure::{Failure, machine},
        listing, mounts,
        place::Place,
        snapshots::{Instant, unknown},
        text::{count, printable, shell_word, verbatim},
    },
};
use dfs_host::{
    progress::{Progress, Unit},
    report::{is_snapshot_time, snapshot_time},
};
use dfs_proto::{
    name::Name,
    service::{Asker, DiffPage, DiffRequest, DiffSide, Difference, DifferenceKind},
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, Metadata},
    hash::{BuildHasher, RandomState},
    io::{self, IsTerminal, Write},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

/// A path of a mount.
struct Subject {
    point: PathBuf,
    path: PathBuf,
    snapdir: OsString,
}

/// The subject at one instant.
struct Root {
    path: PathBuf,
    side: DiffSide,
    /// The mount keeps a snapshot from expiring while one of its directories is open.
    _pin: Option<fs::ReadDir>,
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
            snapdir: args
                .snapdir
                .clone()
                .unwrap_or_else(|| in_time(|| mounts::snapdir(&mount.point))),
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
            let private = dfs_host::boot::private_snapdir().map(|name| at.join(name));
            for snapdir in private.into_iter().chain([at.join(&self.snapdir)]) {
                if visible(&snapdir)?.is_some_and(|found| found.ino() >> 63 == 1) {
                    found.push((snapdir, self.path.strip_prefix(at).expect("is an ancestor")));
                    break;
                }
            }
        }
        Ok(found)
    }

    /// The path in a snapshot. A directory that has moved brings along its past.
    fn at(&self, text: &str) -> Result<Root, Failure> {
        let snapdirs = self.snapdirs()?;
        let (top, _) = snapdirs.last().ok_or_else(|| {
            Failure::Declined(
                "this mount shows no snapshots: mount it without `snapdir=`".to_owned(),
            )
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
                let path: PathBuf = tree.iter().chain(*rest).collect();
                let side = DiffSide {
                    snapshot: Some(Name::new(name.as_bytes()).map_err(|_| unknown(name))?),
                    past_names: rest.iter().count().try_into().unwrap_or(u32::MAX),
                };
                let _pin = in_time(|| fs::read_dir(&path)).ok();
                return Ok(Root { path, side, _pin });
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

struct Comparison<'a> {
    args: &'a args::Diff,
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

    fn note_unread(&mut self, path: &Path, error: &io::Error) {
        self.unread += 1;
        let path = printable(self.args.path.join(path).as_os_str().as_bytes());
        eprintln!("dfs: cannot compare {path}: {error}");
    }

    fn print(&mut self, one: &Difference) -> io::Result<()> {
        let path = PathBuf::from_iter(
            one.path
                .iter()
                .map(|name| OsStr::from_bytes(name.as_bytes())),
        );
        let error = io::Error::from_raw_os_error;
        match one.kind {
            DifferenceKind::Added => self.report("added", &path, one.is_directory)?,
            DifferenceKind::Removed => self.report("removed", &path, one.is_directory)?,
            DifferenceKind::Changed => self.report("changed", &path, one.is_directory)?,
            DifferenceKind::Denied => self.note_unread(&path, &error(libc::EACCES)),
            DifferenceKind::Missing => self.note_unread(&path, &error(libc::EIO)),
        }
        Ok(())
    }

    /// Prints the master's differences.
    async fn fetch(&mut self, mut differences: Differences) -> Result<(), Failure> {
        let shown = printable(self.args.path.as_os_str().as_bytes());
        let (mut compared, mut progress) = (0, None);
        loop {
            let page = differences.next(&shown).await?;
            // A bar would overwrite the output on the same terminal.
            let shares_terminal = io::stdout().is_terminal();
            progress.take_if(|_| shares_terminal && !page.differences.is_empty());
            for one in &page.differences {
                self.print(one).map_err(machine("print"))?;
            }
            if !page.has_more {
                return Ok(());
            }
            self.out.flush().map_err(machine("print"))?;
            compared += page.compared;
            let is_in_line = self.found > 0 && (self.args.json || self.args.null);
            if !(shares_terminal && is_in_line) {
                let begin = || Progress::begin("comparing paths", Unit::Items, None);
                progress.get_or_insert_with(begin).at(compared);
            }
        }
    }
}

/// Runs `dfs diff`.
pub(crate) async fn run(args: &args::Diff, out: &mut dyn Write) -> Result<(), Failure> {
    deadline::watch(deadline::USUAL);
    let subject = Subject::of(args)?;
    let present = Root {
        path: subject.path.clone(),
        side: DiffSide::default(),
        _pin: None,
    };
    let new = args.to.as_ref().map_or(Ok(present), |to| subject.at(to))?;
    let old = subject.at(&args.from)?;
    let roots = [old.path, new.path];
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
        out,
        found: 0,
        unread: 0,
    };
    let differences = Differences::of(&subject.point, &subject.path, [old.side, new.side]).await?;
    comparison.fetch(differences).await?;
    if args.json {
        let start = if comparison.found == 0 { "[" } else { "" };
        writeln!(comparison.out, "{start}]").map_err(machine("print"))?;
    }
    match comparison.unread {
        0 => Ok(()),
        paths => Err(failed(format!(
            "{} could not be compared: you may not read them, or a snapshot lacks their content",
            count(paths, "path")
        ))),
    }
}

/// A comparison on the master.
pub(crate) struct Differences {
    place: Place,
    admin: Admin,
    asker: Asker,
    request: DiffRequest,
}

impl Differences {
    /// Prepares the comparison of a path below the mount on `point`.
    pub(crate) async fn of(
        point: &Path,
        path: &Path,
        sides: [DiffSide; 2],
    ) -> Result<Differences, Failure> {
        let master = args::Master {
            master: Vec::new(),
            timeout: PAGE_TIMEOUT,
        };
        let (admin, place) = Admin::of_path(&master, point).await?;
        let above = place
            .path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty());
        let below = path
            .iter()
            .skip(point.iter().count())
            .map(OsStrExt::as_bytes);
        let path = above.chain(below).map(Name::new).collect::<Result<_, _>>();
        let (path, user) = (
            path.map_err(|why| Failure::Declined(why.to_string()))?,
            this_user(),
        );
        let token = RandomState::new().hash_one(std::process::id());
        Ok(Differences {
            admin,
            place,
            asker: Asker {
                is_privileged: user.uid == 0,
                user,
                path,
                ..Asker::privileged()
            },
            request: DiffRequest {
                token,
                sides,
                after: None,
            },
        })
    }

    /// The next page.
    pub(crate) async fn next(&mut self, shown: &str) -> Result<DiffPage, Failure> {
        let attempt = async |is_repeat| {
            if is_repeat {
                self.admin = Admin::of_place(&self.place, PAGE_TIMEOUT).await?;
            }
            let (asker, request) = (self.asker.clone(), self.request.clone());
            ask_patiently!(self.admin, shown, diff(asker, request)).await
        };
        let page = Retry::OUTAGE.run(attempt).await?;
        self.request.pass(&page);
        Ok(page)
    }
}
