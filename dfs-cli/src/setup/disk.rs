//! `dfs disk`: changes the data folders of this machine's minion, and restarts it.

use super::{
    disks::{self, Disk},
    own_name,
    site::{self, Part},
    speak_for_minion,
};
use crate::{
    admin::{Admin, SCAN_TIMEOUT, ask},
    args,
    failure::{Failure, machine},
    launch::{Daemon, has_units},
    obstacle::Obstacle,
    place,
    text::{print, shell_word},
};
use dfs_host::settings::{paths, show_bytes};
use dfs_proto::{
    error::FsError,
    service::{Leave, Presence},
};
use dfs_trust::Role;
use nix::sys::{
    stat::{Mode, umask},
    statvfs::statvfs,
};
use std::{
    fs::File,
    io::Write,
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Time for a started minion to register and report its blocks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The absence for a restart. It ends earlier, with the minion's report.
const RESTART_MAX: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn decline<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Declined(why.into()))
}

/// Runs `dfs disk`.
pub(crate) async fn run(args: &args::Disk, out: &mut dyn Write) -> Result<(), Failure> {
    if !site::may_install() {
        return Err(Obstacle::NeedsRoot.into());
    }
    umask(Mode::from_bits_truncate(0o022));
    speak_for_minion();
    let (args::Disk::Add(named) | args::Disk::Remove(named)) = args;
    let mut minion = Part::installed(Role::Minion, paths::root().is_none() && has_units())?;
    if minion.runs_unmanaged()
        || minion.disks().next().is_none() && site::membership(&minion.identity).is_none()
    {
        return decline(
            "this machine has no minion of `dfs init` or `dfs join`; for one, join with a token of `dfs invite minion` and --data DIR",
        );
    }
    let typed: PathBuf = std::path::absolute(&named.dir)
        .map_err(machine("resolve the directory"))?
        .components()
        .collect();
    let dir = minion
        .data
        .iter()
        .find(|known| real(known) == real(&typed))
        .cloned()
        .unwrap_or(typed);
    let said = match args {
        args::Disk::Add(_) => add(&mut minion, &dir, named).await?,
        args::Disk::Remove(_) => remove(&mut minion, &dir, named).await?,
    };
    print(out, format!("{} {said}", shell_word(&dir)))
}

fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn check_new(minion: &Part, dir: &Path) -> Result<(), Failure> {
    let shown = shell_word(dir);
    place::refuse_mounted(dir)?;
    disks::check_unused(dir)?;
    if let Daemon::Unit(_) = minion.daemon {
        disks::check_for_unit(dir)?;
    }
    if dir.to_str().is_none_or(|text| text.contains(',')) {
        return decline(format!(
            "{shown}: the settings take no comma and only UTF-8 in a path"
        ));
    }
    if let Some(outer) = minion
        .data
        .iter()
        .find(|known| *known != dir && real(dir).starts_with(real(known)))
    {
        return decline(format!(
            "{shown} is inside the data directory {}",
            shell_word(outer)
        ));
    }
    let conflicts = |new: Disk| {
        minion.disks().any(|own| {
            (own.filesystem, own.minion) != (new.filesystem, new.minion)
                || own.id == new.id && own.folder != dir
        })
    };
    match Disk::at(dir).is_some_and(conflicts) {
        true => decline(format!(
            "{shown} belongs to another minion, or is a copy; use an empty directory"
        )),
        false => Ok(()),
    }
}

async fn add(minion: &mut Part, dir: &Path, named: &args::DiskNamed) -> Result<String, Failure> {
    check_new(minion, dir)?;
    Admin::of(&named.master).await?.require_machines()?;
    disks::adopt(dir, minion.owner())?;
    if Disk::at(dir).is_none() && !dir.join("accepted").exists() {
        let (user, group) = minion.owner().unzip();
        let accepted =
            File::create_new(dir.join("accepted")).and_then(|file| fchown(file, user, group));
        accepted.map_err(machine(format!("write in {}", dir.display())))?;
    }
    let device = |path: &Path| path.metadata().ok().map(|known| known.dev());
    if let Some(other) = minion
        .data
        .iter()
        .find(|other| *other != dir && device(other) == device(dir))
    {
        eprintln!(
            "dfs: it shares a file system with {}, and adds no space. Is the disk mounted?",
            shell_word(other)
        );
    }
    let mut folders = minion.data.clone();
    if !folders.iter().any(|known| known == dir) {
        folders.push(dir.to_owned());
    }
    restart(minion, folders, named).await?;
    if Disk::at(dir).is_none() {
        return Err(Obstacle::NotRegistered(minion.daemon.log()).into());
    }
    let free = statvfs(dir).map_or(0, |space| space.blocks_available() * space.fragment_size());
    Ok(format!("is in service, with {} free", show_bytes(free)))
}

async fn remove(minion: &mut Part, dir: &Path, named: &args::DiskNamed) -> Result<String, Failure> {
    let (shown, mut folders) = (shell_word(dir), minion.data.clone());
    folders.retain(|known| known != dir);
    if folders == minion.data {
        let known: Vec<_> = folders.iter().map(shell_word).collect();
        return decline(format!(
            "{shown} is no data directory of this machine; it has {}",
            known.join(", ")
        ));
    }
    if folders.iter().all(|folder| Disk::at(folder).is_none()) {
        return decline(format!(
            "{shown} is the last disk: first run `sudo dfs disk add DIR`, or retire the machine"
        ));
    }
    let admin = Admin::of(&named.master).await?;
    let name = admin.machine(&own_name()).await?.name;
    // Until its minion has reported the loss, this machine is away, and no other one gets permission.
    if has_files(&dir.join("blocks")) {
        match ask!(
            admin,
            &shown,
            leave(name, Leave::IfCopied(RESTART_MAX)),
            SCAN_TIMEOUT
        )
        .await
        {
            Err(Failure::Refused {
                source: FsError::Invalid(why),
                ..
            }) => {
                return Err(Failure::Needed(format!(
                    "{shown} stays, because this machine is needed: {why}"
                )));
            }
            other => other?,
        }
    }
    restart(minion, folders, named).await?;
    Ok("is out of use, and other machines now restore its copies. Do not erase it before `dfs status` is healthy".to_owned())
}

fn has_files(folder: &Path) -> bool {
    disks::entries(folder).any(|path| !path.is_dir() || has_files(&path))
}

/// Restarts the minion with these folders, and waits for its report. After a failed start it gets the
/// earlier ones.
async fn restart(
    minion: &mut Part,
    folders: Vec<PathBuf>,
    named: &args::DiskNamed,
) -> Result<(), Failure> {
    let earlier = std::mem::replace(&mut minion.data, folders);
    minion.note_folders();
    minion.save()?;
    if let Err(failure) = minion.daemon.restart().await {
        minion.data = earlier;
        minion.note_folders();
        minion.save()?;
        return minion.daemon.restart().await.and(Err(failure));
    }
    let deadline = Instant::now() + REPORT_TIMEOUT;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        if let Ok(admin) = Admin::of(&named.master).await
            && admin
                .machine(&own_name())
                .await
                .is_ok_and(|own| own.presence == Presence::Up)
        {
            return Ok(());
        }
    }
    Err(Obstacle::NotRegistered(minion.daemon.log()).into())
}
