//! `dfs disk add`: takes a new, repaired or replaced disk into service.

use super::local::{Local, decline, real, say};
use crate::shared::{
    failure::{Failure, machine},
    launch::Daemon,
    place,
    setup::{
        disks::{self, Disk},
        site::Part,
    },
    text::shell_word,
};
use dfs_host::{report::last_copies_lines, settings::show_bytes};
use dfs_proto::service::{DiskChange, MinionStatus};
use nix::sys::{
    statfs::{TMPFS_MAGIC, statfs},
    statvfs::statvfs,
};
use std::{
    fs::File,
    io::Write,
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
};

fn check_new(minion: &Part, dir: &Path) -> Result<(), Failure> {
    let shown = shell_word(dir);
    place::refuse_mounted(dir)?;
    place::refuse_bare(dir, None)?;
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

/// Gives the directory to the minion's user, and marks a new one as a disk. The minion follows the
/// file with the class while it runs.
fn prepare(minion: &Part, dir: &Path, class: Option<&str>) -> Result<(), Failure> {
    disks::adopt(dir, minion.owner())?;
    if Disk::at(dir).is_none() && !dir.join("accepted").exists() {
        let (user, group) = minion.owner().unzip();
        let accepted =
            File::create_new(dir.join("accepted")).and_then(|file| fchown(file, user, group));
        accepted.map_err(machine(format!("write in {}", dir.display())))?;
    }
    if let Some(class) = class {
        let (user, group) = minion.owner().unzip();
        let own = |file: &File| fchown(file, user, group);
        let written = dfs_trust::replace_file(&dir.join("class"), &format!("{class}\n"), own);
        written.map_err(machine(format!("write in {}", dir.display())))?;
    }
    if statfs(dir).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC) {
        eprintln!("dfs: it is in memory (tmpfs), and loses its blocks at each reboot");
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
    Ok(())
}

pub(super) async fn add(
    local: &mut Local<'_>,
    dir: &Path,
    class: Option<&str>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    check_new(&local.part, dir)?;
    let before = local.look(dir).await?;
    let is_replaced = Disk::at(dir).is_none() && before.disk.is_some();
    prepare(&local.part, dir, class)?;
    let mut folders = local.part.data.clone();
    if !folders.iter().any(|known| known == dir) {
        folders.push(dir.to_owned());
    }
    // The settings come first: a restart must not miss a disk that has blocks.
    let earlier = local.save(folders)?;
    match local.request(&before, dir, DiskChange::Add).await {
        Ok(true) => {}
        Ok(false) => local.restart(earlier).await?,
        Err(refusal @ Failure::Declined(_)) => return local.save(earlier).and(Err(refusal)),
        Err(failure) => return Err(failure),
    }
    let after = local.await_report(dir, true).await?;
    if Disk::at(dir).is_none() {
        return decline(format!(
            "the minion sees another disk at {}, because new mounts do not reach it: restart \
             dfs-minion, and repeat this command",
            shell_word(dir)
        ));
    }
    // A disk that returns at another path leaves its earlier one.
    let has = |minion: &Option<MinionStatus>, folder: &PathBuf| {
        minion
            .iter()
            .flat_map(|one| &one.disks)
            .any(|disk| Path::new(&disk.path) == folder)
    };
    let mut folders = local.part.data.clone();
    folders.retain(|folder| has(&after.minion, folder) || !has(&before.minion, folder));
    local.save(folders)?;
    let free = statvfs(dir).map_or(0, |space| space.blocks_available() * space.fragment_size());
    say(
        out,
        dir,
        &format!("is in service, with {} free", show_bytes(free)),
    )?;
    let own = Vec::from_iter(after.minion.filter(|_| is_replaced).map(|one| one.minion));
    if let Some(last) = after.admin.last_copies(&own, false).await? {
        eprintln!(
            "dfs: keep the earlier disk: it has {}\nIf it works again, mount it anywhere, and add it too.",
            last_copies_lines(&last)
        );
    }
    Ok(())
}
