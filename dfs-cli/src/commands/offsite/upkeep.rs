//! The upkeep of a repository: expiry, prune, index and check. Each needs restic's exclusive lock.

use super::{
    backups::{self, Backup, COMPLETE, HOST, Listing},
    masters::{change, state},
    restic::{AT_ONCE, FAILED, Fault, LOCKED, Restic, STALL, Said},
};
use crate::args;
use dfs_host::clock::{Clock, SystemClock};
use dfs_proto::{service::OffsiteChange, time::Timestamp};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::Path,
    time::Duration,
};

/// The repository is pruned at this interval, and a twelfth of its data is verified.
pub(super) const UPKEEP: Duration = Duration::from_secs(7 * 86_400);
const PARTS: i64 = 12;
/// All backups within this time before the newest stay, so a mishap cannot displace today's.
const DAY: Duration = Duration::from_secs(86_400);
/// The most backups that one run expires. Their ids must fit a command line.
const EXPIRED_MAX: usize = 4096;

/// The kind of error of a check that has found damage.
pub(super) const DAMAGED: &str = "the repository is damaged";

/// A file in a folder's repository. A prune on a full disk needs its room for a lock and an index.
const RESERVE: &str = "dfs-reserve";
const RESERVE_BYTES_MIN: u64 = 256 << 10;

/// Grows the reserve to the size of the index. A disk without that room still gets its backup.
pub(super) fn hold_reserve(restic: &Restic) {
    let Some(folder) = restic.key.folder() else {
        return;
    };
    let index = crate::shared::listing::try_entries(&folder.join("index")).unwrap_or_default();
    let bytes: u64 = index
        .iter()
        .flat_map(fs::metadata)
        .map(|file| file.len())
        .sum();
    if let Ok(file) = File::options()
        .create(true)
        .append(true)
        .open(folder.join(RESERVE))
    {
        let _ = nix::fcntl::posix_fallocate(file, 0, (RESERVE_BYTES_MIN + bytes).cast_signed());
    }
}

pub(super) fn release_reserve(restic: &Restic) {
    let _ = restic
        .key
        .folder()
        .map(|folder| fs::remove_file(folder.join(RESERVE)));
}

/// The kinds of error of a storage that may refuse deletions.
pub(super) const UNDELETED: [&str; 2] = [UNEXPIRED, UNPRUNED];
const UNEXPIRED: &str = "expired backups cannot be deleted";
const UNPRUNED: &str = "the repository cannot be pruned";

fn undeleted(kind: &str, restic: &Restic, said: &Said) -> Fault {
    if said.signs.has_broken_link {
        return restic.fault(said);
    }
    let remedy = "if the storage refuses deletions on purpose, run `sudo dfs offsite join KEY --append-only`";
    Fault::new(kind, format!("{remedy}{}", said.errors()))
}

/// The ids beyond a retention, among a host's backups that restic's options in `filter` select.
async fn beyond(
    restic: &Restic,
    host: &str,
    keep: [u16; 5],
    filter: &[&str],
) -> Result<BTreeSet<String>, Fault> {
    let kinds = ["hourly", "daily", "weekly", "monthly", "yearly"]
        .into_iter()
        .zip(keep);
    let counts = Vec::from_iter(kinds.map(|(kind, count)| format!("--keep-{kind}={count}")));
    let mut words = vec!["forget", "--dry-run", "--no-lock", "--keep-within=1d"];
    words.extend(["--group-by=host", "--host", host].iter().chain(filter));
    words.extend(counts.iter().map(String::as_str));
    let said = restic.call(&words, STALL).await?;
    let removed = said
        .values()
        .filter_map(|groups| groups[0]["remove"].as_array().cloned());
    Ok(removed
        .flatten()
        .filter_map(|one| Some(one["id"].as_str()?.to_owned()))
        .collect())
}

/// Turns notes into tags. With a retention, also expires one file system's backups.
///
/// A partial backup has the same retention, but displaces no complete one. A backup from the future displaces none.
/// Nor does the one of `now` if it follows a gap, which may be a jump of the clock.
pub(super) async fn expire(
    restic: &Restic,
    host: &str,
    keep: Option<[u16; 5]>,
    (now, before_gap): (Timestamp, Option<Timestamp>),
) -> Result<(), Fault> {
    let Listing {
        mut backups,
        spent_notes: mut ids,
    } = backups::settle(restic).await?;
    let Some(keep) = keep else { return Ok(()) };
    backups.retain(|one| host.strip_prefix(HOST) == Some(&one.filesystem));
    if backups
        .first()
        .zip(backups.last())
        .is_some_and(|(first, last)| first.at.after(DAY) <= last.at)
    {
        let ahead = backups.iter().filter(|one| one.at > now).count();
        let spare = u16::try_from(ahead + usize::from(before_gap.is_some())).unwrap_or(u16::MAX);
        let keep = keep.map(|count| count.saturating_add(if count > 0 { spare } else { 0 }));
        backups.retain(|one| one.at.after(DAY) <= before_gap.unwrap_or(now));
        let complete = beyond(restic, host, keep, &["--tag", COMPLETE]).await?;
        let any = beyond(restic, host, keep, &[]).await?;
        let is_expired = |one: &Backup| match one.is_complete {
            true => complete.contains(&one.id),
            false => one.ids.iter().all(|id| any.contains(id)),
        };
        ids.extend(
            backups
                .into_iter()
                .filter(is_expired)
                .flat_map(|one| one.ids),
        );
    }
    if ids.is_empty() {
        return Ok(());
    }
    ids.truncate(EXPIRED_MAX);
    let words = Vec::from_iter(
        ["forget", AT_ONCE]
            .into_iter()
            .chain(ids.iter().map(String::as_str)),
    );
    let said = restic.attempt(&words, Path::new("/"), STALL).await?;
    if said.code == LOCKED {
        return restic.require(said).map(drop);
    }
    // restic 0.18 exits with 0 although it has deleted nothing.
    let left = restic
        .call(&["list", "snapshots", "--no-lock"], STALL)
        .await?;
    match ids.iter().any(|id| left.text.contains(id)) {
        true => Err(undeleted(UNEXPIRED, restic, &said)),
        false => Ok(()),
    }
}

/// Frees the space of expired and unfinished backups. The first pass copies no data, so it suits a full disk.
pub(super) async fn prune(restic: &Restic) -> Result<(), Fault> {
    for limit in [&["--max-repack-size=0"][..], &[]] {
        let words = [&["prune", "--json=false", AT_ONCE], limit].concat();
        let said = restic.attempt(&words, Path::new("/"), STALL).await?;
        if said.code == FAILED || said.errors().contains("unable to remove") {
            return Err(undeleted(UNPRUNED, restic, &said));
        }
        restic.require(said)?;
    }
    Ok(())
}

/// Indexes the data of an unfinished backup, which the next one would otherwise upload again.
///
/// restic itself saves its index only every ten minutes. A failure here costs no more than that upload.
pub(super) async fn adopt_uploads(restic: &Restic) {
    let words = ["repair", "index", "--json=false", AT_ONCE];
    if let Err(Fault { kind, .. }) = restic.call(&words, STALL).await {
        eprintln!("dfs: {kind}, so this backup may repeat the last uploads of an unfinished one");
    }
}

/// Verifies the repository's structure, and all or this week's part of its data. Returns the verdict.
pub(super) async fn check(
    master: &args::Master,
    restic: &Restic,
    is_all: bool,
) -> Result<String, Fault> {
    let (id, state) = (restic.id().await?, state(master).await?);
    let state = state.filter(|state| state.plan.repository == id);
    // A part cannot show that earlier damage is gone.
    let is_all = is_all
        || state
            .as_ref()
            .is_some_and(|state| state.checked.is_some_and(|(_, is_intact)| !is_intact));
    let part = SystemClock.wall().seconds / UPKEEP.as_secs().cast_signed() % PARTS + 1;
    let data = if is_all {
        "--read-data".to_owned()
    } else {
        format!("--read-data-subset={part}/{PARTS}")
    };
    restic.call(&["unlock"], STALL).await?;
    let said = restic
        .attempt(
            &["check", "--json=false", AT_ONCE, &data],
            Path::new("/"),
            STALL,
        )
        .await?;
    let (is_intact, errors) = (said.code == 0, said.errors());
    // A disk that has vanished also lacks files.
    match said.code == FAILED && said.signs.show_damage() {
        true => drop(restic.id().await?),
        false => drop(restic.require(said.without_verdict())?),
    }
    if state.is_some() {
        change(master, OffsiteChange::Checked(is_intact)).await?;
    }
    if is_intact {
        let read = if is_all { "all" } else { "a twelfth" };
        return Ok(format!(
            "the repository is intact; {read} of its data was read"
        ));
    }
    let remedy = "Run `restic check --read-data` with the key's variables, and the repairs that it prints. \
                  Or begin a new repository: `dfs offsite stop`, then `dfs offsite init`";
    Err(Fault::new(
        DAMAGED,
        format!("{}{errors}\n{remedy}", restic.key.repository()),
    ))
}
