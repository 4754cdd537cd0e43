//! Creates, marks and removes the directories of volumes through the mount. Each call may block.

use super::{
    error::Error,
    options::{Options, is_name},
    uses,
};
use crate::mounts;
use dfs_host::paths;
use dfs_proto::checksum::Crc32c;
use dfs_trust::{Credentials, Role};
use nix::fcntl::{FcntlArg, fcntl};
use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use tokio_util::sync::CancellationToken;

/// The directory with a file VOLUME@MACHINE for each machine that uses a volume.
const MARKS: &str = ".users";

/// The file in which each volume has one byte for its lock.
const LOCKS: &str = ".lock";

/// The permissions of Docker's own volumes.
const MODE: u16 = 0o755;

/// The directory of all volumes.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) directory: PathBuf,
    pub(super) machine: String,
}

impl Store {
    /// Returns the directory's path in dfs, and fails if no mount provides it (V1).
    pub(super) fn top(&self) -> io::Result<PathBuf> {
        let all = mounts::all()?;
        let found = mounts::enter(&self.directory, &all, |_| None).map(|(_, path)| path);
        found.ok_or_else(|| {
            io::Error::other(format!("no dfs mount has {}", self.directory.display()))
        })
    }

    pub(super) fn names(&self) -> io::Result<BTreeSet<String>> {
        self.top()?;
        let mut names = BTreeSet::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.extend(
                    entry
                        .file_name()
                        .into_string()
                        .ok()
                        .filter(|name| is_name(name)),
                );
            }
        }
        Ok(names)
    }

    /// Excludes all other changes of this volume, on all machines, until the file is closed.
    fn lock(&self, name: &str) -> io::Result<File> {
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
        fcntl(&file, FcntlArg::F_OFD_SETLKW(&range))?;
        Ok(file)
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        match self.directory.join(name).symlink_metadata() {
            Ok(found) if found.is_dir() => Ok(true),
            Ok(_) => Err(Error::NoDirectory(name.to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates a volume unless it exists. It gets its name only with all its options (V2).
    pub(super) fn create(&self, name: &str, options: &Options) -> Result<(), Error> {
        let _lock = self.lock(name)?;
        if self.exists(name)? {
            return Ok(());
        }
        let draft = self.directory.join(format!(".new-{name}"));
        unless(ErrorKind::NotFound, fs::remove_dir(&draft))?;
        fs::create_dir(&draft)?;
        if let Err(error) = apply(&draft, options) {
            fs::remove_dir(&draft)?;
            return Err(error);
        }
        fs::rename(&draft, self.directory.join(name))?;
        Ok(File::open(&self.directory)?.sync_all()?)
    }

    fn mark(&self, name: &str, machine: &str) -> PathBuf {
        let mark = format!("{name}@{}", machine.replace('/', "_"));
        self.directory.join(MARKS).join(mark)
    }

    /// All marks, as names of volume and machine.
    fn marks(&self) -> io::Result<Vec<(String, String)>> {
        let entries = match fs::read_dir(self.directory.join(MARKS)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let split = |entry: &fs::DirEntry| {
            let mark = entry.file_name();
            let (name, machine) = mark.to_str()?.split_once('@')?;
            Some((name.to_owned(), machine.to_owned()))
        };
        Ok(entries.iter().filter_map(split).collect())
    }

    /// Marks a volume as used by this machine (V3).
    pub(super) fn claim(&self, name: &str) -> Result<(), Error> {
        let _lock = self.lock(name)?;
        if !self.exists(name)? {
            return Err(Error::Missing(name.to_owned()));
        }
        let marks = self.directory.join(MARKS);
        unless(ErrorKind::AlreadyExists, fs::create_dir(&marks))?;
        let mark = self.mark(name, &self.machine);
        if !mark.try_exists()? {
            File::create(mark)?;
            File::open(marks)?.sync_all()?;
        }
        Ok(())
    }

    fn is_unused(&self, name: &str) -> io::Result<bool> {
        Ok(!uses::is_recorded(name) && !uses::is_bound(&self.top()?.join(name)))
    }

    /// Removes this machine's marks from the volumes that it no longer uses.
    pub(super) fn release_unused(&self) -> io::Result<()> {
        for (name, machine) in self.marks()? {
            let mark = self.mark(&name, &machine);
            if mark == self.mark(&name, &self.machine) && self.is_unused(&name)? {
                let _lock = self.lock(&name)?;
                if self.is_unused(&name)? {
                    unless(ErrorKind::NotFound, fs::remove_file(mark))?;
                }
            }
        }
        Ok(())
    }

    /// Removes a volume without marks. It stays if the request has failed meanwhile.
    pub(super) fn remove(&self, name: &str, abandoned: &CancellationToken) -> Result<(), Error> {
        self.release_unused()?;
        let _lock = self.lock(name)?;
        if !self.exists(name)? {
            return Ok(());
        }
        // Without an administrator, `dfs undo` relies on the snapshot that `rm` causes.
        if is_admin() {
            let _ = output(dfs(&self.directory).args(["snapshot", "create"]));
        }
        if let Some((_, machine)) = self.marks()?.into_iter().find(|(used, _)| used == name) {
            let mark = self.mark(name, &machine);
            return Err(Error::InUse { machine, mark });
        }
        if abandoned.is_cancelled() {
            return Err(io::Error::from(ErrorKind::TimedOut).into());
        }
        // `dfs undo` takes back one process of `rm` as a whole.
        let path = self.directory.join(name);
        output(
            Command::new("rm")
                .args(["-rf", "--one-file-system"])
                .arg(path),
        )?;
        Ok(File::open(&self.directory)?.sync_all()?)
    }
}

fn unless(harmless: ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| {
        if error.kind() == harmless {
            Ok(())
        } else {
            Err(error)
        }
    })
}

fn apply(draft: &Path, Options { terms, bytes }: &Options) -> Result<(), Error> {
    chown(draft, Some(terms.uid), Some(terms.gid))?;
    let mode = terms.mode.unwrap_or(MODE).into();
    fs::set_permissions(draft, Permissions::from_mode(mode))?;
    let size = bytes.map(|bytes| ("quota", format!("--bytes={bytes}")));
    let copies = terms
        .copies
        .map(|count| ("policy", format!("--copies={count}")));
    for (command, option) in size.into_iter().chain(copies) {
        output(dfs(draft).args([command, "set", &option]).arg(draft))
            .map_err(|error| if is_admin() { error } else { Error::NeedsAdmin })?;
    }
    Ok(())
}

/// Whether this machine has an administrator's identity.
pub(super) fn is_admin() -> bool {
    matches!(
        Credentials::load(&paths::identity(Role::Admin)),
        Ok(Some(_))
    )
}

/// This program, which finds the cluster by its directory.
fn dfs(directory: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("dfs").current_dir(directory);
    command
}

/// Runs a program to its end, and returns its output.
pub(super) fn output(command: &mut Command) -> Result<Vec<u8>, Error> {
    // With these variables, Podman would leave its containers in this service's control group.
    let command = command
        .env_remove("INVOCATION_ID")
        .env_remove("NOTIFY_SOCKET");
    let output = command.stdin(Stdio::null()).output()?;
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    (output.status.success().then_some(output.stdout)).ok_or(Error::Program(message))
}
