//! The folder of a cluster and its daemons. The layout is released: docs/guides/setup.md lists it.

use crate::{
    failure::{Failure, machine},
    launch::Detached,
    listing,
    text::shell_word,
};
use dfs_host::folder::{self, FolderLock};
use dfs_proto::wire::Remembered;
use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

/// A cluster, which need not exist yet.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cluster {
    /// An absolute path.
    pub(super) data: PathBuf,
}

impl Cluster {
    /// The user that created the cluster; `None` if the folder holds none.
    pub(super) fn owner(&self) -> Option<u32> {
        let lock = self.data.join("run/lock").metadata().ok()?;
        lock.is_file().then(|| lock.uid())
    }

    /// Excludes other runs of `dfs up` and `dfs down`, and marks the folder as a cluster.
    pub(super) fn lock(&self) -> Result<FolderLock, Failure> {
        let run = self.data.join("run");
        let lock = folder::lock(&run)?;
        // The list of daemons comes from these two folders, and must not lack one.
        listing::entries(&self.data)
            .and(listing::entries(&run))
            .map(|_| lock)
    }

    /// Whether the cluster was started and not stopped. It may have crashed since.
    pub(super) fn is_started(&self) -> bool {
        self.data.join("run/master.pid").exists()
    }

    pub(super) fn runs(&self) -> bool {
        let mut daemons = self.minions().chain(self.masters()).chain([self.mount()]);
        daemons.any(|daemon| daemon.pid().is_some())
    }

    /// The mount point of the last start.
    pub(super) fn dir(&self) -> Option<PathBuf> {
        let line = fs::read(self.data.join("run/dir")).ok()?;
        Some(OsStr::from_bytes(line.strip_suffix(b"\n")?).into())
    }

    pub(super) fn record_dir(&self, dir: &Path) -> io::Result<()> {
        if self.dir().as_deref() == Some(dir) {
            return Ok(());
        }
        let line = [dir.as_os_str().as_bytes(), b"\n"].concat();
        fs::write(self.data.join("run/dir"), line)
    }

    /// The arguments that name this cluster, for a shell.
    pub(super) fn as_arguments(&self) -> String {
        let dir = self.dir().map(|dir| shell_word(dir) + " ");
        format!(
            "{}--data {}",
            dir.unwrap_or_default(),
            shell_word(&self.data)
        )
    }

    /// A daemon's address. Every local user could reach a port; `dfs init` adds ports with TLS.
    pub(super) fn socket(&self, name: &str) -> String {
        format!("unix:{}/{name}/socket", self.data.display())
    }

    pub(super) fn master(&self) -> Detached {
        let options = [
            ("--data", self.path("master")),
            ("--listen", self.socket("master").into()),
            ("--socket", "none".into()),
            ("--config", self.path("master.toml")),
        ];
        self.daemon("master", "dfs-master", options)
    }

    /// The master with this number, from 2. It joins the others.
    fn further_master(&self, number: u8) -> Detached {
        let name = format!("master-{number}");
        let options = [
            ("--data", self.path(&name)),
            ("--listen", self.socket(&name).into()),
            ("--socket", "none".into()),
            ("--config", self.path("master.toml")),
            ("--join", self.socket("master").into()),
        ];
        self.daemon(&name, "dfs-master", options)
    }

    /// The masters up to number `count`, and all that have ever been started.
    pub(super) fn masters_up_to(&self, count: u8) -> Vec<Detached> {
        let started = numbers_in(&self.data.join("run"), "master-", ".pid");
        let last = numbers_in(&self.data, "master-", "")
            .into_iter()
            .chain(started)
            .max();
        let further = (2..=last.unwrap_or(0).max(count)).map(|number| self.further_master(number));
        let first = self.first_master();
        [first].into_iter().chain(further).collect()
    }

    pub(super) fn masters(&self) -> Vec<Detached> {
        self.masters_up_to(1)
    }

    /// The first master. If its folder is lost, it must join the others instead of starting anew.
    fn first_master(&self) -> Detached {
        let mut master = self.master();
        let groups = (2..=5)
            .filter_map(|number| Remembered::load(&self.data.join(format!("master-{number}"))));
        if let Some(group) = groups.max_by_key(|group| (group.lineage, group.index)) {
            master.arguments.extend(
                group
                    .masters
                    .iter()
                    .map(|one| format!("--join={one}").into()),
            );
        }
        master
    }

    /// Whether `dfs master remove` has removed this master.
    pub(super) fn is_removed(&self, master: &Detached) -> bool {
        self.data.join(&master.name).join("removed").exists()
    }

    pub(super) fn minion(&self, number: usize) -> Detached {
        let name = format!("minion-{number}");
        let mut options = vec![("--data", self.path(&name))];
        // `dfs init` writes this file.
        let settings = self.data.join(format!("{name}.toml"));
        match settings.exists() {
            true => options.push(("--config", settings.into())),
            false => options.extend([
                ("--listen", self.socket(&name).into()),
                ("--socket", "none".into()),
                ("--identity", "none".into()),
            ]),
        }
        options.push(("--master", self.socket("master").into()));
        self.daemon(&name, "dfs-minion", options)
    }

    /// The minions that have ever been started, including those whose folder is lost.
    pub(super) fn minions(&self) -> impl Iterator<Item = Detached> {
        let pid_files = numbers_in(&self.data.join("run"), "minion-", ".pid");
        let last = self.minion_folders().into_iter().chain(pid_files).max();
        (1..=last.unwrap_or(0)).map(|number| self.minion(number.into()))
    }

    /// The numbers of the minions that have a folder.
    pub(super) fn minion_folders(&self) -> Vec<u8> {
        numbers_in(&self.data, "minion-", "")
    }

    /// The mount at the recorded mount point.
    pub(super) fn mount(&self) -> Detached {
        let options = [
            ("--master", self.socket("master").into()),
            ("--config", self.path("mount.toml")),
            ("--identity", self.path("identity/client")),
            ("--unsent", self.path("unsent")),
        ];
        let mut mount = self.daemon("mount", "dfs-fuse", options);
        mount.arguments.splice(..0, self.dir().map(OsString::from));
        mount
    }

    /// Deletes the files of a stopped cluster, and spares all others.
    pub(super) fn wipe(&self) -> Result<(), Failure> {
        let daemons = self.minions().chain(self.masters());
        let names = daemons.flat_map(|daemon| [format!("{}.toml", daemon.name), daemon.name]);
        // `run` marks the folder as a cluster, so an interrupted wipe can be repeated.
        for name in
            names.chain(["mount.toml", "identity", "unsent", "log", "run"].map(String::from))
        {
            let path = self.data.join(name);
            let removed = match path.symlink_metadata() {
                Ok(entry) if entry.is_dir() => fs::remove_dir_all(&path),
                Ok(_) => fs::remove_file(&path),
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => Err(error),
            };
            removed.map_err(machine(format!("delete {}", path.display())))?;
        }
        // The folder stays if it has other files or is a mount point.
        let _ = fs::remove_dir(&self.data);
        Ok(())
    }

    fn path(&self, name: &str) -> OsString {
        self.data.join(name).into()
    }

    fn daemon(
        &self,
        name: &str,
        program: &'static str,
        options: impl IntoIterator<Item = (&'static str, OsString)>,
    ) -> Detached {
        let words = options
            .into_iter()
            .flat_map(|(flag, value)| [flag.into(), value]);
        Detached {
            name: name.to_owned(),
            program,
            arguments: words.collect(),
            run: self.data.join("run"),
            logs: self.data.join("log"),
        }
    }
}

/// The numbers of a folder's entries with this prefix and suffix.
fn numbers_in(folder: &Path, prefix: &str, suffix: &str) -> Vec<u8> {
    let number = |name: &str| {
        name.strip_prefix(prefix)?
            .strip_suffix(suffix)?
            .parse()
            .ok()
    };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| number(entry.file_name().to_str()?))
        .collect()
}
