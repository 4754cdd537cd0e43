//! `dfs conflicts`: lists the files that were set aside, and takes or discards them.
//!
//! All work goes through a mount with the rights of the files' writer, so the kernel checks each step.
//!
//! A copy returns only with the files that it belongs with. A journal beside another state of its database
//! rolls that back, and so does a ref in another state of its repository.

use crate::{
    args::{self, Settle},
    shared::{
        deadline::{self, in_time},
        failure::{Failure, machine},
        listing::try_entries,
        mounts::{ask, chosen},
        text::printable,
    },
};
use dfs_proto::{
    name::{DATABASE_MARKS, LOGS, Name},
    session::late::{PARTIAL_SUFFIX, REPORT_NAME},
};
use nix::unistd::{self, Gid, Uid, User};
use serde_json::json;
use std::{
    collections::BTreeSet,
    ffi::{CString, OsStr},
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

/// The most bytes of a report that are printed.
const REPORT_BYTES_MAX: u64 = 8192;

/// The place of a file, or why it has none.
type Place = Result<PathBuf, &'static str>;

/// One writer's folder in a directory of conflicts.
struct Folder {
    path: PathBuf,
    /// The directory whose tree the folder repeats.
    home: PathBuf,
}

fn shown(path: &Path) -> String {
    printable(path.as_os_str().as_bytes()).to_string()
}

/// Whether a name is `stem`, or `stem` with a number.
fn is_numbered(name: Option<&OsStr>, stem: &[u8]) -> bool {
    let rest = name.and_then(|name| name.as_bytes().strip_prefix(stem));
    matches!(rest, Some([]))
        || matches!(rest, Some([b'.', digits @ ..]) if digits.iter().all(u8::is_ascii_digit))
}

fn is_top(path: &Path) -> bool {
    is_numbered(path.file_name(), Name::conflicts().as_bytes())
}

impl Folder {
    fn around(path: &Path) -> Option<Folder> {
        let path = path
            .ancestors()
            .filter(|one| one.parent().is_some_and(is_top))
            .last()?;
        Some(Folder {
            home: path.ancestors().nth(2)?.to_owned(),
            path: path.to_owned(),
        })
    }

    /// The files and empty directories at or below `path`.
    fn leaves(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let below = if in_time(|| fs::symlink_metadata(path))?.is_dir() {
            try_entries(path)?
        } else {
            Vec::new()
        };
        if below.is_empty() && path != self.path {
            return Ok(vec![path.to_owned()]);
        }
        Ok(below
            .iter()
            .map(|one| self.leaves(one))
            .collect::<io::Result<Vec<_>>>()?
            .concat())
    }

    fn is_report(&self, file: &Path) -> bool {
        file.parent() == Some(&self.path) && is_numbered(file.file_name(), REPORT_NAME.as_bytes())
    }

    fn mirrored(&self, file: &Path) -> PathBuf {
        self.home.join(self.relative(file))
    }

    fn relative<'a>(&self, file: &'a Path) -> &'a Path {
        file.strip_prefix(&self.path).unwrap_or(file)
    }

    /// The leaves at or below `path`, each with its place if all are taken together.
    fn places(&self, path: &Path) -> io::Result<Vec<(PathBuf, Place)>> {
        let files = self.leaves(path)?;
        let batch = BTreeSet::from_iter(files.iter().map(|file| self.relative(file)));
        let placed = |file: &PathBuf| (file.clone(), self.place(file, &batch));
        Ok(files.iter().map(placed).collect())
    }

    fn place(&self, file: &Path, batch: &BTreeSet<&Path>) -> Place {
        let first = self.relative(file).iter().next().and_then(OsStr::to_str);
        if self.is_report(file) {
            Err("it lists changes that were not made; repeat those that you need, and discard it")
        } else if file
            .as_os_str()
            .as_bytes()
            .ends_with(PARTIAL_SUFFIX.as_bytes())
        {
            Err(
                "it has only the late bytes, with zeros in between; copy what you need, and discard it",
            )
        } else if first
            .and_then(|first| first.strip_prefix("inode-"))
            .is_some_and(|id| id.parse::<u64>().is_ok())
        {
            Err("its place is unknown; move it with mv")
        } else if in_time(|| would_mix(self.relative(file), batch, &self.path, &self.home)) {
            Err(
                "it could damage its database or repository, which can return only whole and to a free place; \
                 copy what you need to a new folder, or repeat the transaction or commit, and discard it",
            )
        } else {
            Ok(self.mirrored(file))
        }
    }

    fn take(&self, file: &Path, place: Place, replace: bool) -> io::Result<()> {
        let (place, source) = (
            place.map_err(io::Error::other)?,
            fs::symlink_metadata(file)?,
        );
        let above = Vec::from_iter(file.ancestors().skip(1).take_while(|one| *one != self.path));
        for dir in above
            .into_iter()
            .rev()
            .filter(|dir| !self.mirrored(dir).exists())
        {
            fs::DirBuilder::new()
                .mode(fs::metadata(dir)?.mode())
                .create(self.mirrored(dir))?;
        }
        let parent = File::open(place.parent().unwrap_or(&self.home))?;
        // On the writer's mount, the first fsync of a handle reports the conflict itself.
        let _ = parent.sync_all();
        match fs::symlink_metadata(&place) {
            Ok(there) if there.is_dir() && source.is_dir() => fs::remove_dir(file)?,
            Ok(_) if !replace => {
                return Err(io::Error::other(format!(
                    "{} exists; compare the two, and add --replace to overwrite it",
                    shown(&place)
                )));
            }
            // The present file retains its owner, its rights and its other names.
            Ok(there) if there.is_file() && source.is_file() && !there.permissions().readonly() => {
                let mut target = File::options().write(true).open(&place)?;
                let _ = target.sync_all();
                let length = io::copy(&mut File::open(file)?, &mut target)?;
                target.set_len(length)?;
                target.sync_all()?;
                fs::remove_file(file)?;
            }
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => fs::rename(file, &place)?,
        }
        parent.sync_all()
    }

    /// Runs `work` as the folder's owner, whose files could otherwise direct root to any place.
    fn as_writer<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let owner = fs::symlink_metadata(&self.path)?;
        let (uid, gid) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
        if !unistd::geteuid().is_root() || uid.is_root() {
            return work();
        }
        let (own_gid, own_groups) = (unistd::getegid(), unistd::getgroups()?);
        let user = User::from_uid(uid)?;
        let groups = user
            .and_then(|user| unistd::getgrouplist(&CString::new(user.name).ok()?, user.gid).ok());
        unistd::setgroups(&groups.unwrap_or_default())?;
        unistd::setegid(gid)?;
        unistd::seteuid(uid)?;
        let outcome = work();
        unistd::seteuid(unistd::ROOT)?;
        unistd::setegid(own_gid)?;
        unistd::setgroups(&own_groups)?;
        outcome
    }
}

/// Runs `dfs conflicts`.
pub(crate) fn run(args: &args::Conflicts, out: &mut dyn Write) -> Result<(), Failure> {
    deadline::watch(deadline::USUAL);
    let (paths, replace) = match &args.settle {
        None => return list(args, out),
        Some(Settle::Take { paths, replace }) => (paths, Some(*replace)),
        Some(Settle::Discard { paths }) => (paths, None),
    };
    let mut failures = Vec::new();
    for path in paths {
        chosen(Some(path))?;
        let settled =
            in_time(|| resolved(path)).and_then(|path| settle(&path, replace, out, &mut failures));
        failures.extend(
            settled
                .err()
                .map(|error| format!("{}: {error}", shown(path))),
        );
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::Declined(failures.join("\ndfs: "))),
    }
}

/// The absolute path, without following a link at its end.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) => Ok(fs::canonicalize(parent)?.join(name)),
        None => fs::canonicalize(path),
    }
}

/// Takes the files at or below `path` if `replace` is given, and otherwise discards them.
fn settle(
    path: &Path,
    replace: Option<bool>,
    out: &mut dyn Write,
    failures: &mut Vec<String>,
) -> io::Result<()> {
    let folder = Folder::around(path)
        .ok_or_else(|| io::Error::other("name a file that `dfs conflicts` lists, or its folder"))?;
    folder.as_writer(|| {
        for (file, place) in folder.places(path)? {
            let settled = match replace {
                Some(replace) => folder
                    .take(&file, place, replace)
                    .map(|()| format!("took {}", shown(&folder.mirrored(&file)))),
                None => fs::remove_dir(&file)
                    .or_else(|_| fs::remove_file(&file))
                    .map(|()| format!("discarded {}", shown(&file))),
            };
            match settled {
                Ok(line) => writeln!(out, "{line}")?,
                Err(error) => failures.push(format!("{}: {error}", shown(&file))),
            }
            let _ = file
                .ancestors()
                .skip(1)
                .take_while(|one| *one != folder.path)
                .try_for_each(fs::remove_dir);
        }
        Ok(())
    })?;
    // These stay if they have other files. An empty folder raises no alarm.
    let _ = folder.path.ancestors().take(2).try_for_each(fs::remove_dir);
    Ok(())
}

/// The entries of a directory, or `None` for a file and for a directory that this user may not list.
fn visible(dir: &Path) -> Result<Option<Vec<PathBuf>>, Failure> {
    match try_entries(dir) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotADirectory | ErrorKind::PermissionDenied
            ) =>
        {
            Ok(None)
        }
        listed => listed
            .map(Some)
            .map_err(machine(format!("list {}", shown(dir)))),
    }
}

/// The folders in the root of the chosen mounts, and in each directory on the way to the named one.
fn folders(dir: Option<&Path>) -> Result<Vec<Folder>, Failure> {
    let dir = dir.map(Path::to_owned).or_else(|| {
        std::env::current_dir()
            .ok()
            .filter(|dir| chosen(Some(dir)).is_ok())
    });
    let mut folders = Vec::new();
    for mount in chosen(dir.as_deref())? {
        let start = dir
            .as_ref()
            .map_or(Ok(mount.point.clone()), |dir| {
                in_time(|| dir.canonicalize())
            })
            .map_err(machine("find the directory"))?;
        for home in start
            .ancestors()
            .take_while(|one| one.starts_with(&mount.point))
        {
            // The user may be able to enter a directory, but not to list it.
            let names =
                visible(home)?.unwrap_or_else(|| vec![home.join(Name::conflicts().to_string())]);
            for top in names.iter().filter(|one| is_top(one)) {
                folders.extend(visible(top)?.into_iter().flatten().map(|path| Folder {
                    path,
                    home: home.to_owned(),
                }));
            }
        }
    }
    Ok(folders)
}

fn report(file: &Path) -> io::Result<Vec<String>> {
    let (file, mut bytes) = (
        File::options()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(file)?,
        Vec::new(),
    );
    file.take(REPORT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes)
        .lines()
        .map(str::to_owned)
        .collect())
}

fn list(args: &args::Conflicts, out: &mut dyn Write) -> Result<(), Failure> {
    let (mut text, mut values) = (String::new(), Vec::new());
    for folder in folders(args.dir.as_deref())? {
        let files = match folder.places(&folder.path) {
            // The folder is another user's.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => continue,
            files => files.map_err(machine(format!("list {}", shown(&folder.path))))?,
        };
        for (file, place) in files {
            let exists = place
                .as_ref()
                .is_ok_and(|place| in_time(|| fs::symlink_metadata(place)).is_ok());
            let changes = folder
                .is_report(&file)
                .then(|| in_time(|| report(&file)).ok())
                .flatten()
                .unwrap_or_default();
            let note = match &place {
                Ok(place) => format!(
                    "for {}{}",
                    shown(place),
                    if exists { ", which exists" } else { "" }
                ),
                Err(why) => (*why).to_owned(),
            };
            text += &format!("{}\n  {note}\n", shown(&file));
            text.extend(
                changes
                    .iter()
                    .map(|line| format!("    {}\n", printable(line.as_bytes()))),
            );
            let place = place.ok().map(|place| place.to_string_lossy().into_owned());
            values.push(json!({"file": file.to_string_lossy(), "place": place, "place_exists": exists, "changes": changes}));
        }
    }
    let text = match (args.json, values.is_empty()) {
        (true, _) => format!("{:#}\n", json!(values)),
        (false, true)
            if chosen(args.dir.as_deref())?
                .iter()
                .any(|one| one.subdir().is_some()) =>
        {
            format!(
                "no file of this user is set aside here\nChanges that met the removal of a mounted directory are in \
             dfs-conflicts of the root; look on a mount of the whole file system.\n{}",
                ask::saved_text()
            )
        }
        (false, true) => format!("no file of this user is set aside\n{}", ask::saved_text()),
        (false, false) => format!(
            "{text}Settle a file or folder with `dfs conflicts take PATH` or `dfs conflicts discard PATH`.\n{}",
            ask::saved_text()
        ),
    };
    write!(out, "{text}").map_err(machine("print"))
}

/// Whether `file` would end up beside another state of its database or repository.
///
/// All paths are relative to the folder of conflicts, and to the `home` that it repeats. The files of `batch` return together.
fn would_mix(file: &Path, batch: &BTreeSet<&Path>, folder: &Path, home: &Path) -> bool {
    let has = |top: &Path, file: &Path| top.join(file).symlink_metadata().is_ok();
    let is_database = |top: &&Path| {
        let has_all = |marks: &&[&str]| marks.iter().all(|mark| has(top, Path::new(mark)));
        top.ends_with(".git") && top.exists() || DATABASE_MARKS.iter().any(has_all)
    };
    let place = home.join(file);
    if let Some(top) = place.ancestors().skip(1).find(is_database) {
        // The name of a git object is its checksum, so it fits every state.
        return !place.starts_with(top.join("objects"));
    }
    let name = file.as_os_str().as_bytes();
    let database = (LOGS.iter().find_map(|end| name.strip_suffix(*end))).unwrap_or(name);
    let with = |end: &[u8]| PathBuf::from(OsStr::from_bytes(&[database, end].concat()));
    let logs = LOGS.map(with);
    if !logs.iter().any(|log| has(folder, log) || has(home, log)) {
        return false;
    }
    let is_left = |one: &PathBuf| has(home, one) || has(folder, one) && !batch.contains(&**one);
    logs.iter().chain([&with(b"")]).any(is_left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_database_or_repository_returns_only_whole_and_to_a_free_place() {
        // The files that are set aside, those at home, those that are taken, and those that are refused.
        for (aside, present, taken, refused) in [
            ("db-wal note", "db", "db-wal note", "db-wal"),
            ("db db-wal", "db", "db db-wal", "db db-wal"),
            ("db", "db db-journal", "db", "db"),
            ("db db-wal", "", "db", "db"),
            ("db db-shm db-wal", "other", "db db-shm db-wal", ""),
            ("db my-journal", "db", "db my-journal", ""),
            ("r/.git/HEAD", "", "r/.git/HEAD", ""),
            (
                "r/refs/a r/objects/b",
                "r/HEAD r/refs/c r/objects/d",
                "r/refs/a r/objects/b",
                "r/refs/a",
            ),
            (
                "pg_wal/01",
                "PG_VERSION global/pg_control",
                "pg_wal/01",
                "pg_wal/01",
            ),
            ("l/7.log x", "l/CURRENT l/LOCK", "l/7.log x", "l/7.log"),
            (
                "l/7.log l/CURRENT l/LOCK",
                "",
                "l/7.log l/CURRENT l/LOCK",
                "",
            ),
            (
                "r/.git/HEAD r/.git/objects/a r/x",
                "r/.git/index",
                "r/.git/HEAD r/.git/objects/a r/x",
                "r/.git/HEAD",
            ),
        ] {
            let [folder, home] = [aside, present].map(|files| {
                let top = tempfile::tempdir().unwrap();
                for file in files.split_whitespace().map(|file| top.path().join(file)) {
                    fs::create_dir_all(file.parent().unwrap()).unwrap();
                    fs::write(file, "").unwrap();
                }
                top
            });
            let batch = BTreeSet::from_iter(taken.split(' ').map(Path::new));
            let mixes =
                |file: &&str| would_mix(Path::new(file), &batch, folder.path(), home.path());
            let found = Vec::from_iter(taken.split(' ').filter(mixes));
            assert_eq!(found.join(" "), refused, "{aside} beside {present}");
        }
    }
}
