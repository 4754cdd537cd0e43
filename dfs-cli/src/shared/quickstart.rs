//! The folder and the daemons of a cluster of `dfs up`. The layout is released: docs/guides/setup.md lists
//! it.
//!
//! No function that finds such a cluster waits for a mount.

use super::{
    failure::{Failure, Obstacle, machine},
    launch::Detached,
    listing,
    mounts::{self, Mount, clusters},
    text::shell_word,
};
use dfs_host::{
    folder::{self, FolderLock},
    settings::parse_name,
};
use dfs_proto::{
    checksum::Crc32c,
    wire::{Address, Remembered},
};
use futures::future::try_join_all;
use nix::unistd::geteuid;
use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, Permissions},
    io::{self},
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, PermissionsExt},
    },
    path::{Component, Path, PathBuf},
    time::Duration,
};

/// A cluster, which need not exist yet.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cluster {
    /// An absolute path.
    pub(crate) data: PathBuf,
}

impl Cluster {
    /// The user that created the cluster; `None` if the folder holds none.
    pub(crate) fn owner(&self) -> Option<u32> {
        let lock = self.data.join("run/lock").metadata().ok()?;
        lock.is_file().then(|| lock.uid())
    }

    /// Excludes other runs of `dfs up` and `dfs down`, and marks the folder as a cluster.
    pub(crate) fn lock(&self) -> Result<FolderLock, Failure> {
        let run = self.data.join("run");
        let lock = folder::lock(&run)?;
        // The list of daemons comes from these two folders, and must not lack one.
        listing::entries(&self.data)
            .and(listing::entries(&run))
            .map(|_| lock)
    }

    /// Whether the cluster was started and not stopped. It may have crashed since.
    pub(crate) fn is_started(&self) -> bool {
        self.data.join("run/master.pid").exists()
    }

    pub(crate) fn runs(&self) -> bool {
        let mut daemons = self.minions().chain(self.masters()).chain([self.mount()]);
        daemons.any(|daemon| daemon.pid().is_some())
    }

    /// The mount point of the last start.
    pub(crate) fn dir(&self) -> Option<PathBuf> {
        let line = fs::read(self.data.join("run/dir")).ok()?;
        Some(OsStr::from_bytes(line.strip_suffix(b"\n")?).into())
    }

    pub(crate) fn record_dir(&self, dir: &Path) -> io::Result<()> {
        if self.dir().as_deref() == Some(dir) {
            return Ok(());
        }
        let line = [dir.as_os_str().as_bytes(), b"\n"].concat();
        fs::write(self.data.join("run/dir"), line)
    }

    /// The arguments that name this cluster, for a shell.
    pub(crate) fn as_arguments(&self) -> String {
        let dir = self.dir().map(|dir| shell_word(dir) + " ");
        format!(
            "{}--data {}",
            dir.unwrap_or_default(),
            shell_word(&self.data)
        )
    }

    /// The cluster whose master has this address.
    pub(crate) fn behind(master: &Address) -> Option<Cluster> {
        let socket = master.to_string();
        let data = Path::new(socket.strip_prefix("unix:")?)
            .ancestors()
            .nth(2)?
            .to_owned();
        Some(Cluster { data }).filter(|cluster| cluster.owner().is_some())
    }

    /// The command that starts its stopped daemons.
    pub(crate) fn up_command(&self) -> String {
        let has_mount = self.data.join("run/mount.pid").exists();
        let option = if has_mount { "" } else { " --no-mount" };
        format!("dfs up {}{option}", self.as_arguments())
    }

    /// A daemon's address. Every local user could reach a port; `dfs init` adds ports with TLS.
    pub(crate) fn socket(&self, name: &str) -> String {
        format!("unix:{}/{name}/socket", self.data.display())
    }

    pub(crate) fn master(&self) -> Detached {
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
    pub(crate) fn masters_up_to(&self, count: u8) -> Vec<Detached> {
        let started = numbers_in(&self.data.join("run"), "master-", ".pid");
        let last = numbers_in(&self.data, "master-", "")
            .into_iter()
            .chain(started)
            .max();
        let further = (2..=last.unwrap_or(0).max(count)).map(|number| self.further_master(number));
        let first = self.first_master();
        [first].into_iter().chain(further).collect()
    }

    pub(crate) fn masters(&self) -> Vec<Detached> {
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
    pub(crate) fn is_removed(&self, master: &Detached) -> bool {
        self.data.join(&master.name).join("removed").exists()
    }

    pub(crate) fn minion(&self, number: usize) -> Detached {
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
    pub(crate) fn minions(&self) -> impl Iterator<Item = Detached> {
        let pid_files = numbers_in(&self.data.join("run"), "minion-", ".pid");
        let last = self.minion_folders().into_iter().chain(pid_files).max();
        (1..=last.unwrap_or(0)).map(|number| self.minion(number.into()))
    }

    /// The numbers of the minions that have a folder.
    pub(crate) fn minion_folders(&self) -> Vec<u8> {
        numbers_in(&self.data, "minion-", "")
    }

    /// The mount at the recorded mount point.
    pub(crate) fn mount(&self) -> Detached {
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
    pub(crate) fn wipe(&self) -> Result<(), Failure> {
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

/// The longest file name of common file systems.
const NAME_BYTES_MAX: usize = 255;

/// The named mount point, or ~/dfs.
pub(crate) fn mount_point(named: Option<&Path>) -> Result<PathBuf, Failure> {
    match named {
        Some(dir) => resolved(dir),
        None => resolved(&std::env::home_dir().ok_or(Obstacle::NoHome)?.join("dfs")),
    }
}

/// The cluster that `--data` names.
pub(crate) fn in_folder(data: &Path) -> Result<Cluster, Failure> {
    resolved(data).map(|data| Cluster { data })
}

/// The cluster that was started at `dir` and is mounted there, or else the default for `dir`.
pub(crate) fn of_mount_point(dir: &Path) -> Result<Cluster, Failure> {
    let mounted = mount_at(dir).as_ref().and_then(of_mount);
    if let Some(cluster) = mounted.filter(|cluster| cluster.dir().as_deref() == Some(dir)) {
        return Ok(cluster);
    }
    default_of(dir)
}

/// The cluster of a mount point in this user's state folder.
pub(crate) fn default_of(dir: &Path) -> Result<Cluster, Failure> {
    let state = clusters::state_folder().ok_or(Obstacle::NoHome)?;
    let unique = in_folder(&state.join(unique_name(dir)))?;
    let Some(name) = plain_name(dir).filter(|_| unique.owner().is_none()) else {
        return Ok(unique);
    };
    let plain = in_folder(&state.join(&name))?;
    // /a/b and /a-b have the same plain name.
    let is_taken = plain
        .dir()
        .is_some_and(|other| other != dir && plain_name(&other) == Some(name));
    Ok(if is_taken { unique } else { plain })
}

/// This user's clusters that are mounted or lie in the default place.
pub(crate) fn all() -> Vec<Cluster> {
    let mounts = mounts::all().unwrap_or_default();
    let stored = clusters::default_folders().map(|data| Cluster { data });
    let found: BTreeSet<_> = mounts.iter().filter_map(of_mount).chain(stored).collect();
    let is_own = |cluster: &Cluster| cluster.owner() == Some(geteuid().as_raw());
    found.into_iter().filter(is_own).collect()
}

/// The topmost mount on `dir`.
pub(crate) fn mount_at(dir: &Path) -> Option<Mount> {
    mounts::all()
        .ok()?
        .into_iter()
        .rfind(|mount| mount.point == dir)
}

/// Whether a path can be part of an address in a comma-separated list.
pub(crate) fn fits_address(path: &Path) -> bool {
    let fits = |text: &str| !text.contains(',') && parse_name(&format!("{text}/")).is_ok();
    path.to_str().is_some_and(fits)
}

/// The cluster behind a mount of root or this user.
pub(crate) fn of_mount(mount: &Mount) -> Option<Cluster> {
    let master = mount
        .master
        .as_ref()
        .filter(|_| clusters::is_trusted(mount))?;
    let of = |address: &str| clusters::quickstart_of(&address.trim().parse().ok()?);
    master.split(',').find_map(of).map(|data| Cluster { data })
}

/// The usual name of a mount point's data folder, unless the daemons cannot use it.
fn plain_name(dir: &Path) -> Option<String> {
    let name = dir.to_str()?.replace('/', "-");
    (fits_address(dir) && name.len() <= NAME_BYTES_MAX).then_some(name)
}

/// A name for any mount point: the letters of its last component, and a checksum of the path.
fn unique_name(dir: &Path) -> String {
    let last = dir.file_name().unwrap_or_default().to_string_lossy();
    let letters: String = last
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(40)
        .collect();
    let checksum = Crc32c::of(dir.as_os_str().as_bytes()).0;
    format!("{letters}-{checksum:08x}")
}

/// An absolute path without links, whose last components need not exist. Names inside a dfs mount
/// are not looked up, because that would wait through an outage.
fn resolved(path: &Path) -> Result<PathBuf, Failure> {
    let doing = format!("resolve {}", path.display());
    let (mut real, all) = (PathBuf::new(), mounts::table()?);
    for component in std::path::absolute(path)
        .map_err(machine(doing))?
        .components()
    {
        if component == Component::ParentDir {
            real.pop();
        } else {
            real.push(component);
            if mounts::mount_of(&real, &all).is_none_or(|mount| mount.master.is_none()) {
                real = real.canonicalize().unwrap_or(real);
            }
        }
    }
    Ok(real)
}

/// Time for a master or minion to stop before it is killed, which loses no data.
const GRACE: Duration = Duration::from_secs(20);

/// Changes the mode of a bare mount point, if this user may.
pub(crate) fn change_mode(dir: &Path, change: fn(u32) -> u32) {
    if let Ok(bare) = dir.metadata() {
        let _ = fs::set_permissions(dir, Permissions::from_mode(change(bare.mode())));
    }
}

/// Stops the minions, and then the masters.
pub(crate) async fn stop_daemons(cluster: &Cluster) -> Result<(), Failure> {
    let minions: Vec<_> = cluster.minions().collect();
    try_join_all(minions.iter().map(|minion| minion.stop_or_kill(GRACE))).await?;
    let masters = cluster.masters();
    try_join_all(masters.iter().map(|master| master.stop_or_kill(GRACE))).await?;
    Ok(())
}
