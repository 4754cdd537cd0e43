//! This machine's minion: its settings, the master's view of it, and the two ways to change its disks.
//!
//! A running minion changes them on request. One that is stopped or cannot see a
//! new mount is restarted instead.

use crate::{
    args,
    shared::{
        admin::{
            Admin, SCAN_TIMEOUT,
            retry::{OUTAGE_MAX, through_outage},
        },
        failure::{Failure, Obstacle, machine},
        keyring::keyring,
        launch::has_units,
        setup::{
            own_name,
            site::{self, Part},
            speak_for_minion,
        },
        text::{print, printable, shell_word},
    },
};
use dfs_host::settings::paths;
use dfs_proto::{
    id::MinionId,
    minion::DiskState,
    service::{Condition, DiskChange, DiskRefusal, MinionClient, MinionStatus, Presence},
    wire::{Pool, PoolSettings, within},
};
use dfs_trust::Role;
use nix::sys::stat::{Mode, umask};
use std::{
    io::Write,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Time for a minion to register and report its blocks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn decline<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Declined(why.into()))
}

pub(super) fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Prints a sentence about a directory at once, because a long wait may follow.
pub(super) fn say(out: &mut dyn Write, dir: &Path, rest: &str) -> Result<(), Failure> {
    print(out, format!("{} {rest}", shell_word(dir)))?;
    out.flush().map_err(machine("print"))
}

/// The minion of `dfs init` or `dfs join`.
pub(super) struct Local<'a> {
    pub(super) part: Part,
    master: &'a args::Master,
    /// Its number, unless all its disks are unreadable.
    number: Option<MinionId>,
}

/// The master's knowledge of the minion and of one directory.
pub(super) struct Sight {
    pub(super) admin: Admin,
    pub(super) condition: Condition,
    pub(super) minion: Option<MinionStatus>,
    pub(super) disk: Option<DiskState>,
}

impl<'a> Local<'a> {
    /// Reads the settings, and resolves the named directory.
    pub(super) fn with(named: &'a args::DiskNamed) -> Result<(Local<'a>, PathBuf), Failure> {
        if !site::may_install() {
            return Err(Obstacle::NeedsRoot.into());
        }
        umask(Mode::from_bits_truncate(0o022));
        speak_for_minion();
        let part = Part::installed(Role::Minion, paths::root().is_none() && has_units())?;
        let number = part.disks().next().map(|disk| disk.minion);
        if part.runs_unmanaged() || number.is_none() && site::membership(&part.identity).is_none() {
            return decline(
                "this machine has no minion of `dfs init` or `dfs join`; for one, join with a token of `dfs invite minion` and --data DIR",
            );
        }
        let local = Local {
            part,
            master: &named.master,
            number,
        };
        let dir = local.resolve(&named.dir)?;
        Ok((local, dir))
    }

    /// The absolute path, spelled as in the settings if they have it.
    pub(super) fn resolve(&self, typed: &Path) -> Result<PathBuf, Failure> {
        let absolute = std::path::absolute(typed).map_err(machine("resolve the directory"))?;
        let typed: PathBuf = absolute.components().collect();
        let known = self
            .part
            .data
            .iter()
            .find(|known| real(known) == real(&typed));
        Ok(known.cloned().unwrap_or(typed))
    }

    /// Refuses a directory that the settings lack.
    pub(super) fn require(&self, dir: &Path) -> Result<(), Failure> {
        let known: Vec<_> = self.part.data.iter().map(shell_word).collect();
        match self.part.data.iter().any(|known| known == dir) {
            true => Ok(()),
            false => decline(format!(
                "{} is no data directory of this machine; it has {}",
                shell_word(dir),
                known.join(", ")
            )),
        }
    }

    /// Asks the leader.
    pub(super) async fn look(&self, dir: &Path) -> Result<Sight, Failure> {
        let admin = Admin::of(self.master).await?;
        let condition = admin.condition(false).await?;
        let name = own_name();
        let mut minions = condition.status.minions.iter();
        let minion = minions.find(|one| {
            self.number
                .map_or(one.host == name, |own| one.minion == own)
        });
        let mut disks = minion.iter().flat_map(|one| &one.disks);
        Ok(Sight {
            disk: disks.find(|disk| Path::new(&disk.path) == dir).cloned(),
            minion: minion.cloned(),
            condition,
            admin,
        })
    }

    /// Like [`Local::look`], but outlasts a failover.
    pub(super) async fn look_again(&self, dir: &Path) -> Result<Sight, Failure> {
        through_outage(OUTAGE_MAX, async || self.look(dir).await).await
    }

    /// Asks the running minion for a change. Returns false if only a restart can make it.
    pub(super) async fn request(
        &self,
        sight: &Sight,
        dir: &Path,
        change: DiskChange,
    ) -> Result<bool, Failure> {
        let Some(minion) = &sight.minion else {
            return Ok(false);
        };
        let filesystem = sight.condition.status.filesystem;
        let pool: Pool<MinionClient> = Pool::new(PoolSettings {
            filesystem: Arc::new(move || Some(filesystem)),
            keyring: keyring().clone(),
            ..PoolSettings::default()
        });
        let addresses = Vec::from_iter(minion.addresses.iter().filter_map(|at| at.parse().ok()));
        let Ok(link) = pool.control_of(minion.minion, &addresses).await else {
            return Ok(false);
        };
        let path = sight
            .disk
            .as_ref()
            .map_or(dir.display().to_string(), |disk| disk.path.clone());
        match link.change_disk(within(SCAN_TIMEOUT), path, change).await {
            Ok(Ok(())) => Ok(true),
            Ok(Err(DiskRefusal::Unseen)) => Ok(false),
            Ok(Err(DiskRefusal::Declined(why))) => decline(format!(
                "{}: {}",
                shell_word(dir),
                printable(why.as_bytes())
            )),
            Err(error) => Err(Failure::Daemon {
                doing: format!("change {}", shell_word(dir)),
                why: format!(
                    "{error}; see {}, and repeat the command",
                    self.part.daemon.log()
                ),
            }),
        }
    }

    /// Saves these folders in the settings, and returns the earlier ones.
    pub(super) fn save(&mut self, folders: Vec<PathBuf>) -> Result<Vec<PathBuf>, Failure> {
        let earlier = std::mem::replace(&mut self.part.data, folders);
        self.part.note_folders();
        self.part.save().map(|()| earlier)
    }

    /// Restarts the minion. After a failed start it gets the `earlier` folders.
    pub(super) async fn restart(&mut self, earlier: Vec<PathBuf>) -> Result<(), Failure> {
        if let Err(failure) = self.part.daemon.restart().await {
            self.save(earlier)?;
            return self.part.daemon.restart().await.and(Err(failure));
        }
        self.number = self.part.disks().next().map(|disk| disk.minion);
        Ok(())
    }

    /// Waits until the minion has reported its blocks, with or without this directory.
    pub(super) async fn await_report(&self, dir: &Path, is_used: bool) -> Result<Sight, Failure> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let Ok(sight) = self.look(dir).await else {
                continue;
            };
            let has_changed = match &sight.disk {
                Some(disk) => is_used && disk.failed.is_none(),
                None => !is_used,
            };
            let own = sight.admin.machine(&own_name()).await;
            if has_changed && own.is_ok_and(|own| own.presence == Presence::Up) {
                return Ok(sight);
            }
        }
        Err(Obstacle::NotRegistered(self.part.daemon.log()).into())
    }
}
