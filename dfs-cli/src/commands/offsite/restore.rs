//! `dfs offsite restore`: brings a backup into an empty directory, from the key alone.

use super::{
    backups::{self, Backup, FILES, WITHOUT},
    key::Key,
    private::{self, Mount},
    restic::{Fault, Restic, STALL, Said, pattern_of},
    settings::{self, Destination, Settings},
};
use crate::{
    args,
    shared::{
        admin::{Admin, ask},
        deadline::{self, in_time},
        failure::{Failure, machine},
        listing, mounts, place,
        snapshots::{self, local},
        text::{print, printable, shell_word},
    },
};
use dfs_host::{
    clock::{Clock, SystemClock},
    settings::show_bytes,
};
use dfs_proto::{error::FsError, id::InodeId};
use futures::future::OptionFuture;
use nix::{sys::statvfs::statvfs, unistd::geteuid};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Component, Path, PathBuf},
};

/// Marks an unfinished restore. It has the backup's id, and the path of `--only`.
const MARKER: &str = ".dfs-restore";

fn decline<T>(why: String) -> Result<T, Failure> {
    Err(Failure::Declined(why))
}

/// Removes the last backups if they are from the future and a complete one remains. Earlier releases write no rank.
fn skip_future(all: &mut Vec<&Backup>) {
    let now = SystemClock.wall();
    let count = all
        .iter()
        .rposition(|one| !one.at.is_far_after(now))
        .map_or(0, |at| at + 1);
    if let Some(last) = all[count..].last()
        && all[..count].iter().any(|one| one.is_complete)
    {
        let at = local(last.at);
        eprintln!(
            "dfs: skipping backups from the future; if this machine's clock is wrong, add --at '{at}'"
        );
        all.truncate(count);
    }
}

/// The backup that the options select. An unfinished restore continues with its own.
fn choose<'a>(
    args: &args::OffsiteRestore,
    all: &'a [Backup],
    begun: Option<&str>,
) -> Result<&'a Backup, Failure> {
    let until = args
        .at
        .as_ref()
        .map(|at| snapshots::parse_time(at, SystemClock.wall()))
        .transpose()?;
    let wanted = args
        .filesystem
        .as_deref()
        .map(|id| id.trim().to_lowercase());
    let is_meant = |one: &&Backup| {
        wanted
            .as_ref()
            .is_none_or(|id| one.filesystem.starts_with(id))
    };
    let mut all = Vec::from_iter(all.iter().filter(is_meant));
    all.retain(|one| until.as_ref().is_none_or(|until| one.at <= *until.end()));
    if let Some(own) = all
        .iter()
        .find(|one| {
            [&one.id, &one.original]
                .iter()
                .any(|id| Some(id.as_str()) == begun)
        })
        .filter(|_| until.is_none())
    {
        return Ok(own);
    }
    let filesystems = BTreeSet::from_iter(all.iter().map(|one| &one.filesystem));
    if filesystems.len() > 1 {
        let newest = |id: &String| {
            all.iter()
                .rfind(|one| one.filesystem == *id)
                .expect("is listed")
        };
        let line = |one: &Backup| {
            format!(
                "\n  --filesystem {}    # {}, {}",
                printable(one.filesystem.as_bytes()),
                local(one.at),
                show_bytes(one.bytes)
            )
        };
        let lines = String::from_iter(filesystems.into_iter().map(|id| line(newest(id))));
        return decline(format!(
            "the repository has backups of several file systems; choose one:{lines}"
        ));
    }
    if until.is_none() {
        all.sort_by_key(|one| one.rank());
        skip_future(&mut all);
    }
    let Some(at) = all.iter().rposition(|one| one.is_complete || args.partial) else {
        return decline("no complete backup matches; `dfs offsite list KEY` shows them, and --partial accepts a partial one".to_owned());
    };
    if let Some(newer) = all[at + 1..].last().filter(|one| one.files > 1) {
        eprintln!(
            "dfs: the partial backup of {} is newer; --partial restores that one",
            local(newer.at)
        );
    }
    Ok(all[at])
}

/// Requires an empty directory, or the unfinished restore that this `marker` describes.
fn check_target(target: &Path, found: Option<&str>, marker: &str) -> Result<(), Failure> {
    let shown = shell_word(target);
    let is_used = listing::entries(target)?
        .iter()
        .any(|path| !path.ends_with("lost+found") && !path.ends_with(MARKER));
    match found {
        Some(found) if found == marker => Ok(()),
        Some(_) if is_used => decline(format!(
            "{shown} has an unfinished restore of another backup or path; repeat that command, or empty the directory"
        )),
        None if is_used => decline(format!(
            "{shown} is not empty; name an empty or new directory"
        )),
        _ => Ok(()),
    }
}

/// The path of `--only`, from the root of the backup.
fn only(args: &args::OffsiteRestore) -> Result<PathBuf, Failure> {
    let parts = args
        .only
        .iter()
        .flat_map(|path| Path::new(path).components());
    let parts = parts.filter(|part| !matches!(part, Component::RootDir | Component::CurDir));
    let path = PathBuf::from_iter(parts);
    match path.components().any(|part| part == Component::ParentDir) {
        true => decline("--only takes a path from the root of the backup, without `..`".to_owned()),
        false => Ok(path),
    }
}

/// Runs `dfs offsite restore`.
pub(super) async fn restore(
    args: &args::OffsiteRestore,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (restic, only) = (Restic::with(Key::load(&args.key)?)?, only(args)?);
    let target = std::path::absolute(&args.directory).map_err(machine("name the directory"))?;
    place::refuse_bare(&target, None)?;
    // The files pass through a private mount, but the marker passes through the caller's.
    deadline::watch(deadline::USUAL);
    let found = in_time(|| fs::read_to_string(target.join(MARKER))).ok();
    let all = backups::all(&restic).await?;
    let backup = choose(
        args,
        &all,
        found.as_ref().and_then(|found| found.lines().next()),
    )?;
    // A change of tags gives the backup of an unfinished restore another id.
    let is_retagged = found
        .as_ref()
        .is_some_and(|found| found.starts_with(&backup.original));
    let id = if is_retagged {
        &backup.original
    } else {
        &backup.id
    };
    let marker = format!("{id}\n{}\n", only.display());
    check_target(&target, found.as_deref(), &marker)?;
    let wanted = PathBuf::from_iter(Path::new("/").join(FILES).join(&only).components());
    if !restic.has(&backup.id, &wanted).await? {
        return decline(format!(
            "the backup of {} lacks /{}; write the path from the file system's root",
            local(backup.at),
            printable(only.as_os_str().as_bytes())
        ));
    }
    let written = in_time(|| {
        fs::create_dir_all(&target)?;
        let mut file = File::create(target.join(MARKER))?;
        file.write_all(marker.as_bytes())
            .and_then(|()| file.sync_all())
    });
    written.map_err(machine(format!("write in {}", shell_word(&target))))?;
    let free = statvfs(&target).map_or(u64::MAX, |space| {
        space.blocks_available() * space.fragment_size()
    });
    if backup.bytes > free && args.only.is_none() && found.is_none() {
        eprintln!(
            "dfs: the files have {} with their holes, and {} are free",
            show_bytes(backup.bytes),
            show_bytes(free)
        );
    }
    let copied = copy(args, &restic, backup, (&target, &only)).await;
    copied.map_err(|why| {
        Failure::Declined(format!(
            "{why}\nThe restore is incomplete; the same command continues it."
        ))
    })?;
    print(
        out,
        format!(
            "{}: restored the backup of {}",
            shell_word(&args.directory),
            local(backup.at)
        ),
    )
}

/// Sets the policies. Returns false if the caller may not.
async fn prepare(settings: &Settings, to: &Destination) -> Result<bool, Failure> {
    match ask!(to.admin, "the settings", policies(InodeId(0), 1)).await {
        Ok(_) => settings.prepare(to).await.map(|()| true),
        Err(
            Failure::Untrusted(_)
            | Failure::Refused {
                source: FsError::Denied(_),
                ..
            },
        ) => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Runs restic's restore of `source` into a directory.
async fn fetch(restic: &Restic, source: &str, to: &Path, filter: &[String]) -> Result<Said, Fault> {
    let mut words = vec![
        "restore",
        "--no-lock",
        "--sparse",
        "--verify",
        source,
        "--target=.",
    ];
    words.extend(filter.iter().map(String::as_str));
    // The verification reports no progress.
    restic.attempt(&words, to, STALL * 48).await
}

/// Restores as an ordinary user.
async fn fetch_without_devices(
    restic: &Restic,
    backup: &Backup,
    (target, only): (&Path, &Path),
) -> Result<(), Fault> {
    // restic takes no --include beside --exclude.
    let (mut filter, mut above) = (Vec::new(), String::new());
    for name in only {
        filter.push(format!("--exclude={above}/*"));
        above += &format!("/{}", pattern_of(name.as_ref()));
        filter.push(format!("--exclude=!{above}"));
    }
    let (source, mut is_readable) = (format!("{}:/{FILES}", backup.id), true);
    let top = format!("/{}", only.display());
    let special = restic
        .call(&["ls", "--no-lock", "--recursive", &source, &top], STALL)
        .await?;
    for entry in special.values() {
        match entry["path"].as_str().zip(entry["type"].as_str()) {
            Some((path, "dev" | "chardev")) => {
                filter.push(format!("--exclude={}", pattern_of(path.as_ref())))
            }
            _ => is_readable = false,
        }
    }
    // restic checks each byte as it arrives, but cannot read such a file back.
    filter.push(format!("--verify={is_readable}"));
    restic
        .require(fetch(restic, &source, target, &filter).await?)
        .map(drop)
}

/// The settings of a backup, within the path of `--only`.
async fn settings_of(restic: &Restic, backup: &Backup, only: &Path) -> Result<Settings, Failure> {
    let dumped = restic
        .call(&["dump", "--no-lock", &backup.id, settings::FILE], STALL)
        .await?;
    let mut settings: Settings = serde_json::from_str(&dumped.text)
        .map_err(|error| Failure::Declined(format!("{}: {error}", settings::FILE)))?;
    settings.limit_to(only);
    Ok(settings)
}

async fn copy(
    args: &args::OffsiteRestore,
    restic: &Restic,
    backup: &Backup,
    (target, only): (&Path, &Path),
) -> Result<(), Failure> {
    let target = target
        .canonicalize()
        .map_err(machine("find the directory"))?;
    for path in backup.paths(WITHOUT) {
        eprintln!("dfs: this backup leaves out {}", printable(path.as_bytes()));
    }
    if !geteuid().is_root() {
        fetch_without_devices(restic, backup, (&target, only)).await?;
        eprintln!("dfs: without root, owners, devices, quotas and policies are not restored");
        return sync(&target).and_then(|()| finish(&target));
    }
    // The directory appears as the backup's own folder, so that it gets the root's attributes.
    let folder = private::folder()?;
    let (staged, seen) = (folder.join("staged"), folder.join("staged").join(FILES));
    let (mount, mut to) = enter(args, &target, &folder, &seen).await?.unzip();
    // Lost settings must not withhold the files.
    let settings = OptionFuture::from(to.as_ref().map(|_| settings_of(restic, backup, only))).await;
    if let (Some(destination), Some(Ok(settings))) = (&to, &settings)
        && !prepare(settings, destination).await?
    {
        eprintln!("dfs: without an administrator's identity, quotas and policies are not restored");
        to = None;
    }
    let filter = match args.only {
        Some(_) => format!("--include=/{FILES}/{}", pattern_of(only)),
        None => format!("--exclude=/{}", settings::FILE),
    };
    restic.require(fetch(restic, &backup.id, &staged, &[filter]).await?)?;
    sync(&seen)?;
    if let Some((mut to, settings)) = to.zip(settings) {
        let lacking = |why| format!("all files are back, but not their quotas and policies: {why}");
        let settings = settings.map_err(|why| Failure::Declined(lacking(why)))?;
        // The link may not have lasted.
        to.admin = Admin::of_place(&to.place, args.master.timeout).await?;
        settings
            .complete(&to, to.place.path == b"/" && args.only.is_none())
            .await?;
    }
    finish(&seen)?;
    if let Some(mount) = mount {
        nix::mount::umount(&seen).map_err(|errno| machine("unmount")(errno.into()))?;
        mount.end().await;
    }
    Ok(())
}

/// Makes the target appear at `seen`. One in dfs gets its own mount, on which `.snapshot` is a free name.
async fn enter(
    args: &args::OffsiteRestore,
    target: &Path,
    folder: &Path,
    seen: &Path,
) -> Result<Option<(Mount, Destination)>, Failure> {
    let bind = |from: &Path| {
        private::bind(from, seen).map_err(machine(format!("bind {}", shell_word(target))))
    };
    if mounts::mount_of(target, &mounts::table()?).is_none_or(|mount| mount.master.is_none()) {
        return bind(target).map(|()| None);
    }
    let (admin, place) = Admin::of_path(&args.master, target).await?;
    let mount = Mount::new(&place.masters, folder.join("dfs"), "rw").await?;
    let inside = Path::new(OsStr::from_bytes(&place.path));
    let own = mount.point.join(inside.strip_prefix("/").unwrap_or(inside));
    let identity = |path: &Path| {
        in_time(|| path.join(MARKER).metadata())
            .ok()
            .map(|found| found.ino())
    };
    if identity(&own) != identity(target) {
        return decline(format!(
            "{} is on a mount with another identity than this machine's; restore on a master's machine",
            shell_word(target)
        ));
    }
    bind(&own)?;
    Ok(Some((
        mount,
        Destination {
            admin,
            place,
            seen: seen.to_owned(),
        },
    )))
}

fn sync(directory: &Path) -> Result<(), Failure> {
    let is_dfs =
        mounts::mount_of(directory, &mounts::table()?).is_some_and(|mount| mount.master.is_some());
    let synced = match is_dfs {
        true => mounts::sync(directory),
        false => File::open(directory).and_then(|file| Ok(nix::unistd::syncfs(file)?)),
    };
    synced.map_err(machine("sync the files"))
}

/// Removes the marker, and leaves the directory's time as it was.
fn finish(directory: &Path) -> Result<(), Failure> {
    let removed = || -> io::Result<()> {
        let file = File::open(directory)?;
        let time = file.metadata()?.modified()?;
        fs::remove_file(directory.join(MARKER))?;
        file.set_modified(time).and_then(|()| file.sync_all())
    };
    removed().map_err(machine(format!("remove {MARKER}")))
}
