//! Creates, changes and removes the directories of volumes through the mount. Each call may block.

use super::{
    engine::{dfs, is_admin, output, remove_tree},
    error::Error,
    marks::Marks,
    settings, uses,
};
use crate::shared::{
    failure::{Failure, Obstacle},
    mounts,
    setup::{may_install, own_name},
};
use dfs_host::{
    report::shell_word,
    settings::parse_bytes,
    volume::{self, Terms},
};
use dfs_proto::{
    checksum::Crc32c,
    id::InodeId,
    volume::{Tenure, VolumeCall},
};
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirEntryExt, MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio_util::sync::CancellationToken;

/// The file in which each volume has one byte for each of its locks.
const LOCKS: &str = ".lock";

/// The permissions of Docker's own volumes.
const MODE: u32 = 0o755;

/// The directory of all volumes.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) directory: PathBuf,
    pub(super) marks: Marks,
}

/// Excludes all other changes of one volume, on all machines, until it is dropped.
pub(super) struct Lock {
    file: File,
}

impl Lock {
    /// An input that keeps the lock for a program, also if this one is killed.
    pub(super) fn share(&self) -> io::Result<Stdio> {
        self.file.try_clone().map(Stdio::from)
    }
}

impl Store {
    pub(super) fn at(directory: PathBuf) -> Store {
        let marks = Marks {
            directory: directory.join(".users"),
            machine: own_name().replace('/', "_"),
        };
        Store { directory, marks }
    }

    /// The store for a command.
    pub(super) fn as_root() -> Result<Store, Failure> {
        if !may_install() {
            return Err(Obstacle::NeedsRoot.into());
        }
        let store = Store::at(settings::directory()?);
        match store.directory.try_exists().map_err(Error::from)? {
            true => Ok(store),
            false => Err(Failure::Declined(format!(
                "{} does not exist: run `sudo dfs volumes enable`, and see `dfs mounts`",
                shell_word(&store.directory)
            ))),
        }
    }

    /// Returns the mount's device and the directory's path in dfs, and fails if no mount provides it (V1).
    pub(super) fn top(&self) -> io::Result<(String, PathBuf)> {
        let all = mounts::all()?;
        let found = mounts::enter(&self.directory, &all, |_| None);
        found
            .map(|(mount, path)| (mount.device.clone(), path))
            .ok_or_else(|| {
                io::Error::other(format!("no dfs mount has {}", self.directory.display()))
            })
    }

    pub(super) fn bound(&self) -> io::Result<BTreeSet<String>> {
        self.top().map(|(device, path)| uses::bound(&device, &path))
    }

    pub(super) fn volumes(&self) -> io::Result<BTreeMap<String, InodeId>> {
        self.top()?;
        let mut all = BTreeMap::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_str().filter(|name| is_name(name))
                && entry.file_type()?.is_dir()
            {
                all.insert(name.to_owned(), InodeId(entry.ino()));
            }
        }
        Ok(all)
    }

    fn lock_with(&self, name: &str, call: fn(&libc::flock) -> FcntlArg<'_>) -> io::Result<Lock> {
        self.top()?;
        let mut options = File::options();
        let file = options
            .create(true)
            .append(true)
            .open(self.directory.join(LOCKS))?;
        let range = libc::flock {
            l_type: libc::F_WRLCK.try_into().expect("is small"),
            l_whence: libc::SEEK_SET.try_into().expect("is small"),
            l_start: Crc32c::of(name.as_bytes()).0.into(),
            l_len: 1,
            l_pid: 0,
        };
        fcntl(&file, call(&range))?;
        Ok(Lock { file })
    }

    pub(super) fn lock(&self, name: &str) -> io::Result<Lock> {
        self.lock_with(name, |range| FcntlArg::F_OFD_SETLKW(range))
    }

    pub(super) fn try_lock(&self, name: &str) -> io::Result<Option<Lock>> {
        match self.lock_with(name, |range| FcntlArg::F_OFD_SETLK(range)) {
            Err(error) if error.raw_os_error() == Some(Errno::EAGAIN as i32) => Ok(None),
            locked => locked.map(Some),
        }
    }

    pub(super) fn ask(&self, call: VolumeCall) -> io::Result<Option<Tenure>> {
        volume::ask(&self.directory, call)
    }

    /// The directory of a volume, if it exists.
    pub(super) fn lookup(&self, name: &str) -> Result<Option<InodeId>, Error> {
        if !is_name(name) {
            return Err(Error::Name(name.to_owned()));
        }
        match self.directory.join(name).symlink_metadata() {
            Ok(found) if found.is_dir() => Ok(Some(InodeId(found.ino()))),
            Ok(_) => Err(Error::NoDirectory(name.to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The directory of a volume that exists and is whole.
    pub(super) fn find(&self, name: &str) -> Result<InodeId, Error> {
        let found = self
            .lookup(name)?
            .ok_or_else(|| Error::Missing(name.to_owned()))?;
        let removal = self.marks.removal(name);
        match removal.try_exists()? {
            true => Err(Error::HalfRemoved(shell_word(removal))),
            false => Ok(found),
        }
    }

    /// Locks the hidden path at which a volume is prepared, and removes the remains of an interrupted attempt.
    /// The volume's own lock comes second.
    pub(super) fn draft(&self, name: &str) -> Result<(PathBuf, Lock), Error> {
        self.lookup(name)?;
        let hidden = format!(".new-{name}");
        let (lock, draft) = (self.lock(&hidden)?, self.directory.join(hidden));
        if draft.try_exists()? {
            remove_tree(&draft)?;
        }
        Ok((draft, lock))
    }

    /// Gives a draft its name (V2).
    pub(super) fn publish(&self, draft: &Path, name: &str) -> Result<(), Error> {
        self.require_free(name)?;
        self.marks.set_file(self.marks.removal(name), false)?;
        let path = self.directory.join(name);
        renameat_with(CWD, draft, CWD, path, RenameFlags::NOREPLACE).map_err(io::Error::from)?;
        Ok(self.sync()?)
    }

    pub(super) fn require_free(&self, name: &str) -> Result<(), Error> {
        self.lookup(name)?
            .map_or(Ok(()), |_| Err(Error::Exists(name.to_owned())))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }

    /// Creates a volume, or gives the options to its existing directory.
    pub(super) fn create(&self, name: &str, options: &Options) -> Result<(), Error> {
        match self.make(name, options, |_, _| Ok(())) {
            Err(Error::Exists(_)) => self.set(name, options),
            made => made,
        }
    }

    /// Makes a volume with the content that `fill` writes. It gets its name only with all its options (V2).
    pub(super) fn make(
        &self,
        name: &str,
        options: &Options,
        fill: impl FnOnce(&Path, &Lock) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (draft, lock) = self.draft(name)?;
        self.require_free(name)?;
        fs::create_dir(&draft)?;
        let made = || {
            fs::set_permissions(&draft, Permissions::from_mode(MODE))?;
            self.apply(&draft, options)?;
            fill(&draft, &lock)?;
            set_access(&draft, &options.terms)?;
            self.publish(&draft, name)
        };
        made().or_else(|error| remove_tree(&draft).and(Err(error)))
    }

    /// Changes the options of a volume.
    pub(super) fn set(&self, name: &str, options: &Options) -> Result<(), Error> {
        let (_lock, path) = (self.lock(name)?, self.directory.join(name));
        self.find(name)?;
        let tenure = self.apply(&path, options)?;
        set_access(&path, &options.terms).map_err(|error| {
            match tenure.as_ref().and_then(volume::refusal) {
                Some(why) => Error::Program(format!("{why}: set uid, gid and mode there")),
                None => error.into(),
            }
        })
    }

    /// Makes a directory a volume, with those of the options that the masters keep.
    fn apply(&self, path: &Path, options: &Options) -> Result<Option<Tenure>, Error> {
        let size = options
            .bytes
            .map(|bytes| ("quota", format!("--bytes={bytes}")));
        let copies = options
            .terms
            .copies
            .map(|count| ("policy", format!("--copies={count}")));
        for (command, option) in size.into_iter().chain(copies) {
            output(dfs(path).args([command, "set", &option]).arg(path))
                .map_err(|error| if is_admin() { error } else { Error::NeedsAdmin })?;
        }
        match self.ask(VolumeCall::Define(
            InodeId(path.metadata()?.ino()),
            options.is_shared,
        ))? {
            None if options.is_shared.is_some() => Err(Error::Outdated),
            defined => Ok(defined),
        }
    }

    /// Removes a volume without marks. It stays if the request has failed meanwhile.
    pub(super) fn remove(&self, name: &str, abandoned: &CancellationToken) -> Result<(), Error> {
        let _lock = self.lock(name)?;
        if self.lookup(name)?.is_none() {
            return Ok(());
        }
        self.marks.refuse(name, |_| true)?;
        // Without an administrator, `dfs undo` relies on the snapshot that `rm` causes.
        if is_admin() {
            let _ = output(dfs(&self.directory).args(["snapshot", "create"]));
        }
        if abandoned.is_cancelled() {
            return Err(io::Error::from(ErrorKind::TimedOut).into());
        }
        self.marks.set_file(self.marks.removal(name), true)?;
        remove_tree(&self.directory.join(name))?;
        Ok(self.marks.set_file(self.marks.removal(name), false)?)
    }
}

/// Sets the owner and the mode of a volume's directory. Equal ones are skipped, because they need no ownership.
pub(super) fn set_access(path: &Path, terms: &Terms) -> io::Result<()> {
    let found = path.metadata()?;
    let uid = terms.uid.filter(|uid| *uid != found.uid());
    let gid = terms.gid.filter(|gid| *gid != found.gid());
    if uid.or(gid).is_some() {
        chown(path, uid, gid)?;
    }
    let mode = terms
        .mode
        .map(u32::from)
        .filter(|mode| *mode != found.mode() & 0o7777);
    mode.map_or(Ok(()), |mode| {
        fs::set_permissions(path, Permissions::from_mode(mode))
    })
}

/// Leaves room for a machine's name in the name of a mark.
const NAME_BYTES_MAX: usize = 128;

/// The options of a volume. An absent one changes nothing.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    pub(super) terms: Terms,
    pub(super) bytes: Option<u64>,
    pub(super) is_shared: Option<bool>,
}

impl Options {
    pub(super) fn of(all: impl IntoIterator<Item = (String, String)>) -> Result<Options, Error> {
        let mut options = Options::default();
        for (key, value) in all {
            let read = match &*key.trim().to_lowercase() {
                "size" => size(&value).map(|bytes| options.bytes = Some(bytes)),
                "shared" => truth(&value).map(|is| options.is_shared = Some(is)),
                other => {
                    (options.terms.set(other, &value)).ok_or_else(|| Error::Key(key.clone()))?
                }
            };
            read.map_err(|form| Error::Value {
                key: key.trim().to_owned(),
                value,
                form,
            })?;
        }
        Ok(options)
    }
}

/// A smaller size has probably lost its unit.
fn size(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text).ok().filter(|bytes| *bytes >= 1 << 20);
    bytes.ok_or_else(|| "a size of at least 1MiB, such as 10GiB".to_owned())
}

/// `-o shared` has an empty value.
fn truth(text: &str) -> Result<bool, String> {
    match &*text.trim().to_lowercase() {
        "" | "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("true or false".to_owned()),
    }
}

/// Whether both engines accept this name. It then names no hidden file and no other directory.
pub(super) fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_people_type_them() {
        let read = |key: &str, value: &str| Options::of([(key.into(), value.into())]);
        for size in ["10G", " 10 GiB ", "10g", "10Gi"] {
            assert_eq!(read("Size", size).unwrap().bytes, Some(10 << 30), "{size}");
        }
        for (value, is) in [("", true), ("True", true), ("no", false)] {
            assert_eq!(read("shared", value).unwrap().is_shared, Some(is));
        }
        for (key, value) in [
            ("size", "10"),
            ("copies", "0"),
            ("uid", "ann"),
            ("shared", "maybe"),
            ("type", "nfs"),
        ] {
            assert!(read(key, value).unwrap_err().to_string().contains(key));
        }
    }

    #[test]
    fn a_name_stays_within_the_directory_of_the_volumes() {
        assert!(is_name("shop_db-1.2") && is_name(&"x".repeat(NAME_BYTES_MAX)));
        for name in [
            "",
            "..",
            ".users",
            "a/b",
            "-rf",
            "a@b",
            "a\n",
            &"x".repeat(129),
        ] {
            assert!(!is_name(name), "{name}");
        }
    }
}
