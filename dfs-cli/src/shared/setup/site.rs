//! The files and daemons of one cluster on this machine: an installation, or a quickstart.

use super::{
    disks::{self, Disk, Owner},
    enrol::Slot,
};
use crate::shared::{
    failure::{Failure, Obstacle, machine},
    keyring,
    launch::{Daemon, Detached, has_units},
    network,
};
use dfs_host::{paths, settings::SettingsFile};
use dfs_proto::{id::FilesystemId, wire::Address};
use dfs_trust::{Credentials, Role};
use nix::{
    sys::stat::{Mode, umask},
    unistd::{User, geteuid},
};
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A daemon with its files.
pub(crate) struct Part {
    pub(crate) daemon: Daemon,
    pub(crate) settings: SettingsFile,
    pub(crate) identity: PathBuf,
    /// The data folders, or the mount point. Never empty.
    pub(crate) data: Vec<PathBuf>,
}

/// The daemons that `scripts/install` provides.
pub(crate) struct Installation {
    pub(crate) master: Part,
    pub(crate) minion: Part,
    pub(crate) mount: Part,
}

/// Whether the caller may write the installation's files.
pub(crate) fn may_install() -> bool {
    geteuid().is_root() || paths::root().is_some()
}

/// The name under which the daemons report this machine.
pub(crate) fn own_name() -> String {
    let named = |role| Part::installed(role, false).ok()?.settings.get("host");
    named(Role::Minion)
        .or_else(|| named(Role::Client))
        .unwrap_or_else(network::host_name)
}

/// Makes this command use the minion's identity, unless it has an administrator's.
pub(crate) fn speak_for_minion() {
    let admins = paths::personal_identity()
        .into_iter()
        .chain([paths::identity(Role::Admin)]);
    if keyring::selected().is_none()
        && admins
            .flat_map(|folder| membership(&folder))
            .next()
            .is_none()
        && let Ok(minion) = Part::installed(Role::Minion, false)
        && membership(&minion.identity).is_some()
    {
        // The default identity then explains the refusal.
        let _ = keyring::select(&minion.identity);
    }
}

/// Whether this machine has, or may have, the identity of a master or minion.
pub(crate) fn has_servers() -> bool {
    [Role::Master, Role::Minion].into_iter().any(|role| {
        let part = Part::installed(role, false);
        !part.is_ok_and(|part| matches!(Credentials::load(&part.identity), Ok(None)))
    })
}

impl Installation {
    /// Reads the settings. `data` replaces those of the minion's folders that are still unused.
    pub(crate) fn open(data: &[PathBuf]) -> Result<Installation, Failure> {
        let mut site = Installation::read()?;
        if !data.is_empty() {
            site.minion.use_folders(data)?;
        }
        site.minion
            .data
            .iter()
            .try_for_each(|data| disks::check_unused(data))?;
        if let Daemon::Unit(_) = site.minion.daemon {
            for folder in site.minion.data.iter().chain(&site.master.data) {
                if disks::entries(folder)?.is_empty() {
                    disks::check_for_unit(folder)?;
                }
            }
        }
        Ok(site)
    }

    /// Like [`Installation::open`], but a broken data folder is no obstacle.
    pub(crate) fn read() -> Result<Installation, Failure> {
        if !may_install() {
            return Err(Obstacle::NeedsRoot.into());
        }
        // The daemons' user must be able to pass through new parent folders.
        umask(Mode::from_bits_truncate(0o022));
        let units = paths::root().is_none() && has_units();
        Ok(Installation {
            master: Part::installed(Role::Master, units)?,
            minion: Part::installed(Role::Minion, units)?,
            mount: Part::installed(Role::Client, units)?,
        })
    }

    /// The file system in the master's data folder.
    pub(crate) fn mastered(&self) -> Option<FilesystemId> {
        disks::filesystem_in(&self.master.data[0].join("dfs-master"))
    }

    pub(crate) fn master_socket(&self) -> Address {
        let named = self.master.settings.get("socket").map(PathBuf::from);
        Address::Unix(named.unwrap_or_else(|| self.master.data[0].join("socket")))
    }

    /// The folders that tie this machine to a file system.
    pub(crate) fn memberships(&self) -> Vec<(PathBuf, FilesystemId)> {
        let master = self.mastered().map(|id| (self.master.data[0].clone(), id));
        let disks = self
            .minion
            .disks()
            .map(|disk| (disk.folder, disk.filesystem));
        let identities = [
            &self.minion.identity,
            &self.mount.identity,
            &paths::identity(Role::Admin),
        ]
        .map(|folder| membership(folder));
        master
            .into_iter()
            .chain(disks)
            .chain(identities.into_iter().flatten())
            .collect()
    }
}

/// The file system of the identity in a folder.
pub(crate) fn membership(folder: &Path) -> Option<(PathBuf, FilesystemId)> {
    let credentials = Credentials::load(folder).ok()??;
    Some((folder.to_owned(), FilesystemId(credentials.filesystem())))
}

impl Part {
    pub(crate) fn installed(role: Role, units: bool) -> Result<Part, Failure> {
        let (name, program, unit, folder) = match role {
            Role::Master => ("master", "dfs-master", "dfs-master", paths::master_data()),
            Role::Minion => ("minion", "dfs-minion", "dfs-minion", paths::minion_data()),
            _ => (
                "mount",
                "dfs-fuse",
                "dfs-mount@mnt-dfs",
                paths::mount_point(),
            ),
        };
        let settings = SettingsFile::open(&paths::settings().join(format!("{name}.toml")))?;
        let mut arguments = vec!["--config".into(), settings.path().into()];
        arguments.extend((role == Role::Client).then(|| folder.clone().into()));
        let daemon = match units {
            true => Daemon::Unit(unit.to_owned()),
            false => Daemon::Detached(Detached {
                name: name.to_owned(),
                program,
                arguments,
                run: paths::run(),
                logs: paths::rooted("/var/log/dfs"),
            }),
        };
        // The daemons run in the root directory.
        let path = |named: String| Path::new("/").join(named);
        let data: Vec<_> = settings.list("data").into_iter().map(path).collect();
        let identity = settings
            .get("identity")
            .filter(|named| !dfs_host::identity::is_none(named));
        Ok(Part {
            daemon,
            identity: identity.map_or_else(|| paths::identity(role), path),
            data: if data.is_empty() { vec![folder] } else { data },
            settings,
        })
    }

    /// The minions in a quickstart's folder. `dfs up` starts them with the same settings files.
    pub(crate) fn quickstart_minions(folder: &Path) -> Result<Vec<Part>, Failure> {
        let names = (1..).map(|number| format!("minion-{number}"));
        let minions = names
            .take_while(|name| folder.join(name).is_dir())
            .map(|name| {
                let mut settings = SettingsFile::open(&folder.join(format!("{name}.toml")))?;
                let (data, identity) = (folder.join(&name), folder.join("identity").join(&name));

                settings.set("identity", identity.display().to_string());
                let daemon = Daemon::Detached(Detached {
                    name,
                    program: "dfs-minion",
                    arguments: vec![
                        "--data".into(),
                        data.clone().into(),
                        "--config".into(),
                        settings.path().into(),
                    ],
                    run: folder.join("run"),
                    logs: folder.join("log"),
                });
                Ok(Part {
                    daemon,
                    settings,
                    identity,
                    data: vec![data],
                })
            });
        minions.collect()
    }

    fn use_folders(&mut self, named: &[PathBuf]) -> Result<(), Failure> {
        self.data.retain(|folder| folder.join("marker").exists());
        for folder in named {
            let folder = std::path::absolute(folder).map_err(machine("resolve --data"))?;
            crate::shared::place::refuse_bare(&folder, None)?;
            if !self.data.contains(&folder) {
                self.data.push(folder);
            }
        }
        self.note_folders();
        Ok(())
    }

    /// Puts the data folders into the settings.
    pub(crate) fn note_folders(&mut self) {
        let folders = self.data.iter().map(|folder| folder.display().to_string());
        self.settings.set("data", folders.collect::<Vec<_>>());
    }

    pub(crate) fn disks(&self) -> impl Iterator<Item = Disk> {
        self.data.iter().filter_map(|folder| Disk::at(folder))
    }

    /// Whether the daemon was started in another way, so that its settings are unknown.
    pub(crate) fn runs_unmanaged(&self) -> bool {
        disks::is_locked(&self.data[0]) && !self.daemon.runs()
    }

    /// The user of a master or minion, unless that is the caller.
    pub(crate) fn owner(&self) -> Option<Owner> {
        if self.runs_unmanaged() {
            let lock = fs::metadata(self.data[0].join("lock")).ok()?;
            return Some((lock.uid(), lock.gid()));
        }
        let Daemon::Unit(_) = self.daemon else {
            return None;
        };
        let user = User::from_name(disks::UNIT_USER).ok()??;
        Some((user.uid.as_raw(), user.gid.as_raw()))
    }

    pub(crate) fn slot(&self, role: Role) -> Slot {
        Slot {
            owner: self.owner(),
            ..Slot::new(role, &self.identity)
        }
    }

    pub(crate) fn save(&self) -> Result<(), Failure> {
        let doing = format!("write {}", self.settings.path().display());
        self.settings.save().map_err(machine(doing))
    }

    /// Saves the settings, and makes the daemon run with them.
    pub(crate) async fn apply(&self) -> Result<(), Failure> {
        if self.settings.is_changed() {
            self.daemon.stop().await?;
        }
        self.save()?;
        self.daemon.start().await
    }
}
