//! The command-line interface of `dfs-master recover` and `dfs-master restore`.

use super::{
    alone::alone,
    build::{AuthorityOptions, Inheritance, Made, Source, build},
    fault::RecoverError,
    fetch::{Newer, Offer},
};
use crate::{
    daemon::Stores,
    folder::{self, Outdated},
};
use clap::Parser;
use dfs_host::{
    clock::SystemClock,
    disk::{Disk, RealDisk},
    logs::LogSettings,
    settings::{parse_address, parse_path},
};
use dfs_meta::apply::Storage;
use dfs_proto::{id::FilesystemId, wire::Address};
use rand::{TryRng, rngs::SysRng};
use std::{
    ffi::OsString,
    fs, io,
    os::unix::fs::{MetadataExt, lchown},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

/// Rebuilds a lost data folder of dfs-master.
#[derive(Clone, Debug, Parser)]
#[command(name = "dfs-master", version = dfs_host::version::get())]
pub enum Line {
    /// Rebuild from a minion's standby copy of the master's log, or continue without a lost majority
    Recover {
        /// Minion addresses, separated by commas; the longest undamaged log is used
        #[arg(long, value_name = "ADDR", value_delimiter = ',', required_unless_present = "alone",
              value_parser = parse_address)]
        from: Vec<String>,

        /// Make this stopped member of a group the only master, after the majority is lost for good
        #[arg(long, conflicts_with_all = ["from", "filesystem", "discard_newer", "authority"])]
        alone: bool,

        /// Folder to create, which must be empty or absent; with --alone, the member's data folder
        #[arg(long, value_parser = parse_path)]
        data: PathBuf,

        /// Expected file system id, as shown by `dfs status`; any other is rejected
        #[arg(long, value_name = "ID")]
        filesystem: Option<FilesystemId>,

        /// Let the master replace standby copies with later changes, which are then lost
        #[arg(long)]
        discard_newer: bool,

        /// The options for a secured file system.
        #[command(flatten)]
        secured: AuthorityOptions,

        /// Logging settings.
        #[command(flatten)]
        logs: LogSettings,
    },
    /// Rebuild from a backup written by `dfs backup`
    Restore {
        /// The backup file
        file: PathBuf,

        /// Folder to create; it must be empty or absent
        #[arg(long, value_parser = parse_path)]
        data: PathBuf,

        /// Expected file system id, as shown by `dfs status`; any other is rejected
        #[arg(long, value_name = "ID")]
        filesystem: Option<FilesystemId>,

        /// Let the master replace standby copies with later changes, which are then lost
        #[arg(long)]
        discard_newer: bool,

        /// The options for a secured file system.
        #[command(flatten)]
        secured: AuthorityOptions,

        /// Logging settings.
        #[command(flatten)]
        logs: LogSettings,
    },
}

/// Whether the arguments select `recover` or `restore`.
pub fn is_subcommand(mut args: impl Iterator<Item = OsString>) -> bool {
    let first = args.nth(1);
    first.is_some_and(|first| first == "recover" || first == "restore")
}

/// Parses this process's arguments and runs the subcommand.
pub fn main() -> ExitCode {
    let line = Line::parse();
    match &line {
        Line::Recover { logs, .. } | Line::Restore { logs, .. } => logs.init(),
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let ended = match runtime {
        Ok(runtime) => runtime.block_on(run(line)),
        Err(error) => Err(RecoverError::Disk(error)),
    };
    match ended {
        Ok(said) => {
            println!("{said}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("dfs-master: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Rebuilds the folder, and returns a summary for display.
pub async fn run(line: Line) -> Result<String, RecoverError> {
    match line {
        Line::Recover {
            alone: true,
            data,
            secured,
            ..
        } => {
            let _lock = dfs_host::folder::lock(&data)?;
            let keyring = Inheritance::find(&secured, &data)?.keyring();
            let stores = Stores {
                disk: RealDisk::open(&data)?,
                tables: Storage::Folder(data.join("tables")),
            };
            let random = SysRng.try_next_u64().map_err(io::Error::other)?;
            let said = alone(stores, &keyring, random, &SystemClock).await?;
            restore_owner(&data)?;
            Ok(said)
        }
        Line::Recover {
            from,
            data,
            filesystem,
            discard_newer,
            secured,
            ..
        } => {
            let inheritance = Inheritance::find(&secured, &data)?;
            recover(
                &from,
                &data,
                filesystem,
                &inheritance,
                discarded(discard_newer),
            )
            .await
        }
        Line::Restore {
            file,
            data,
            filesystem,
            discard_newer,
            secured,
            ..
        } => {
            let inheritance = Inheritance::find(&secured, &data)?;
            let (source, discarded) = (Source::Backup(&file), discarded(discard_newer));
            let made = make(&data, source, filesystem, &inheritance, discarded).await?;
            Ok(summary(&made, &data, &file.display().to_string(), ""))
        }
    }
}

/// Gives the files that root has just created to the owner of their data folder.
fn restore_owner(data: &Path) -> io::Result<()> {
    let owner = data.metadata()?;
    for entry in fs::read_dir(data)?.chain(fs::read_dir(data.join("log"))?) {
        let entry = entry?;
        if entry.metadata()?.uid() != owner.uid() {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

/// The last entry of the standby copies that the administrator gives up.
fn discarded(discard_newer: bool) -> u64 {
    if discard_newer { u64::MAX } else { 0 }
}

async fn recover(
    from: &[String],
    data: &Path,
    filesystem: Option<FilesystemId>,
    inheritance: &Inheritance,
    mut discarded: u64,
) -> Result<String, RecoverError> {
    let mut offers = Vec::new();
    let mut refused = Vec::new();
    let keyring = inheritance.keyring();
    for address in from {
        match Offer::ask(&address.parse::<Address>()?, &keyring).await {
            Ok(offer) => offers.push(offer),
            Err(error) => refused.push(error),
        }
    }
    // Copies of different file systems are ambiguous without `--filesystem`.
    if filesystem.is_none() {
        same_filesystem(
            offers
                .iter()
                .map(|offer| (&*offer.at, offer.standby.filesystem)),
        )?;
    }
    offers.sort_by_key(|offer| std::cmp::Reverse(offer.reach()));
    if discarded == 0 {
        same_history(&offers)?;
    }
    for offer in &offers {
        let source = Source::StandbyCopy(offer);
        match make(data, source, filesystem, inheritance, discarded).await {
            Ok(made) => {
                for error in refused {
                    eprintln!("skipped: {error}");
                }
                let heard = format!(
                    "\nThe minion last reached the master {} s ago; changes acknowledged after \
                     entry {} are lost.",
                    offer.standby.age_ms / 1000,
                    made.last
                );
                return Ok(summary(&made, data, &offer.at, &heard));
            }
            Err(error @ RecoverError::Damaged { .. }) => {
                // The minion still offers this copy, which must not stop the new master.
                discarded = discarded.max(offer.standby.kept.index);
                refused.push(error);
            }
            Err(error @ (RecoverError::Silent { .. } | RecoverError::Foreign { .. })) => {
                refused.push(error);
            }
            Err(other) => return Err(other),
        }
    }
    match refused.len() {
        1 => Err(refused.remove(0)),
        _ => {
            let all = refused.iter().map(ToString::to_string);
            Err(RecoverError::None(all.collect::<Vec<_>>().join("\n")))
        }
    }
}

/// Rejects ranked offers if an earlier epoch has a longer log than a later one.
fn same_history(offers: &[Offer]) -> Result<(), RecoverError> {
    for (rank, later) in offers.iter().enumerate() {
        let is_longer = |other: &&Offer| {
            other.standby.filesystem == later.standby.filesystem
                && other.standby.kept.index > later.standby.kept.index
        };
        if let Some(longer) = offers[rank..].iter().find(is_longer) {
            let (later, longer) = (later.at.clone(), longer.at.clone());
            return Err(RecoverError::Forked { later, longer });
        }
    }
    Ok(())
}

/// Rejects the first minion whose file system differs from the first minion's.
fn same_filesystem<'a>(
    mut minions: impl Iterator<Item = (&'a str, FilesystemId)>,
) -> Result<(), RecoverError> {
    if let Some((_, ours)) = minions.next()
        && let Some((at, theirs)) = minions.find(|(_, theirs)| *theirs != ours)
    {
        let at = at.to_owned();
        return Err(RecoverError::Foreign { at, ours, theirs });
    }
    Ok(())
}

fn summary(made: &Made, data: &Path, at: &str, more: &str) -> String {
    let next = match &made.newer {
        None => format!(
            "Start dfs-master with its settings and --data {}{}",
            data.display(),
            made.membership.advice()
        ),
        Some(Newer { at, index }) => format!(
            "No master will start from this folder: the minion at {at} has a newer standby copy, \
             up to entry {index}.\nRemove the folder and run `dfs-master recover --from {at}`. To \
             lose the newer changes, repeat this command with --discard-newer instead."
        ),
    };
    format!(
        "{} is the data folder of a master of file system {}: rebuilt from {at}, with a \
         snapshot as of entry {} and the log up to entry {}.{more}\n{next}",
        data.display(),
        made.filesystem,
        made.snapshot,
        made.last,
    )
}

/// Builds the data in an empty folder. On failure, empties the folder again.
///
/// A standby copy that reaches beyond both the new log and entry `discarded` bars the folder's start.
async fn make(
    data: &Path,
    source: Source<'_>,
    filesystem: Option<FilesystemId>,
    inheritance: &Inheritance,
    discarded: u64,
) -> Result<Made, RecoverError> {
    let lock = dfs_host::folder::lock(data)?;
    let disk = RealDisk::open(data)?;
    let all = fs::read_dir(data)?;
    for entry in all {
        let found = entry?.file_name().to_string_lossy().into_owned();
        // The root of a dedicated file system contains `lost+found`.
        if ![dfs_host::folder::LOCK_FILE, "lost+found"].contains(&found.as_str()) {
            return Err(RecoverError::NotEmpty {
                folder: data.to_owned(),
                found,
            });
        }
    }
    dfs_host::folder::restrict(data, "dfs-master", &[]);
    dfs_host::folder::create(&data.join("tables"))?;
    let stores = Stores {
        disk: Arc::clone(&disk) as Arc<dyn Disk>,
        tables: Storage::Folder(data.join("tables")),
    };
    let random = SysRng.try_next_u64().map_err(io::Error::other)?;
    let made = build(
        stores,
        source,
        filesystem,
        inheritance,
        random,
        Arc::new(SystemClock),
    );
    let made = made.await;
    if made.is_err() {
        for folder in ["log", "tables"] {
            // If the removal fails, the next attempt rejects the leftover by name.
            let _ = fs::remove_dir_all(data.join(folder));
        }
    }
    let mut made = made?;
    made.newer = made.newer.filter(|newer| newer.index > discarded);
    if discarded > 0 {
        folder::discard(&*disk, discarded)?;
    }
    if made.newer.is_some() {
        folder::end(&*disk, Outdated::RolledBack)?;
    }
    drop(lock);
    Ok(made)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_standby_copy_is_rejected_at_any_position() {
        let check = |ids: [u8; 3]| {
            let ids = ids.map(|id| format!("{id:032x}").parse().expect("an id"));
            same_filesystem(["a", "b", "c"].into_iter().zip(ids))
        };
        assert!(check([1, 1, 1]).is_ok());
        for (ids, named) in [([2, 1, 1], "b"), ([1, 2, 1], "b"), ([1, 1, 2], "c")] {
            assert!(matches!(check(ids), Err(RecoverError::Foreign { at, .. }) if at == named));
        }
    }
}
