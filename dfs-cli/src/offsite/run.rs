//! `dfs offsite run` and `check`: one backup under a claim of the masters, and the repository's upkeep.

use super::{
    backups::{self, COMPLETE, HOST, LACKS, PARTIAL},
    key::Key,
    private::{self, Mount},
    restic::{Fault, INCOMPLETE, Restic, STALL, Said},
    settings::{self, Settings},
};
use crate::{
    admin::{Admin, PAGE_TIMEOUT, ask},
    args,
    failure::{Failure, machine},
    history::times::local,
    minion::{OUTAGE_MAX, through_outage},
    network,
    place::Place,
    text::{count, print, printable},
};
use dfs_host::{
    clock::{Clock, SystemClock},
    folder, paths,
    report::moment,
    settings::show_bytes,
};
use dfs_proto::service::{Offsite, OffsiteChange, OffsiteRun, RUN_RENEWAL, RUN_TERM};
use serde_json::Value;
use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};
use tokio::time::{Instant, sleep};

/// The folder of a backup with the file system's root.
pub(super) const FILES: &str = "files";

/// The repository is pruned at this interval, and a twelfth of its data is verified.
const UPKEEP: Duration = Duration::from_secs(7 * 86_400);
const PARTS: i64 = 12;
/// A backup may begin this early, so that the timer's steps do not delay each day's.
const EARLY_MAX: Duration = Duration::from_secs(450);

/// Sends a change, also across a failover.
pub(super) async fn change(
    master: &args::Master,
    change: OffsiteChange,
) -> Result<Option<Offsite>, Failure> {
    let attempt = async || {
        let admin = Admin::of(master).await?;
        admin.require_past().await?;
        ask!(
            admin,
            "off-site backups",
            offsite(change.clone()),
            3 * PAGE_TIMEOUT
        )
        .await
    };
    through_outage(OUTAGE_MAX, attempt).await
}

/// The state, for an administrator.
pub(super) async fn state(master: &args::Master) -> Result<Option<Offsite>, Failure> {
    change(master, OffsiteChange::Renew(0)).await
}

/// Mounts privately, and makes sure that the mount shows the whole file system.
pub(super) async fn mount_all(
    admin: &Admin,
    folder: &Path,
    options: &str,
) -> Result<Mount, Failure> {
    let mount = Mount::new(&admin.masters, folder.join(FILES), options).await?;
    let root = Place {
        masters: admin.masters.clone(),
        path: b"/".to_vec(),
        mounted: None,
    };
    let seen = mount
        .point
        .metadata()
        .and_then(|seen| seen.created())
        .map_err(machine("read the mount"))?;
    let born = admin.find(&root, false).await?.btime;
    match seen
        .duration_since(UNIX_EPOCH)
        .is_ok_and(|seen| seen.as_nanos().cast_signed() == born.as_nanos())
    {
        true => Ok(mount),
        false => Err(Failure::Declined(
            "this machine's client is limited to a subtree; use a master's machine".to_owned(),
        )),
    }
}

/// Excludes the other runs of this machine.
fn lock() -> Result<Option<File>, Failure> {
    let path = paths::run().join("offsite.lock");
    let file = folder::create(&paths::run()).and_then(|()| File::create(&path));
    let file = file.map_err(machine(format!("lock {}", path.display())))?;
    Ok(file.try_lock().is_ok().then_some(file))
}

/// Claims the run. A run of another machine may be dead, so a person's request outwaits its term.
async fn claim(
    args: &args::OffsiteRun,
    token: u64,
) -> Result<Result<(Offsite, OffsiteRun), String>, Failure> {
    let deadline = Instant::now() + RUN_TERM + RUN_RENEWAL;
    loop {
        let state = change(
            &args.master,
            OffsiteChange::Begin(token, network::host_name()),
        )
        .await?;
        let run = state.as_ref().and_then(|state| state.run.clone());
        match state.zip(run).ok_or_else(unscheduled)? {
            (state, run) if run.token == token => return Ok(Ok((state, run))),
            (_, run) if args.if_due || Instant::now() >= deadline => return Ok(Err(run.host)),
            _ => sleep(Duration::from_secs(1)).await,
        }
    }
}

fn unscheduled() -> Failure {
    Failure::Declined("off-site backups are not set up; run `sudo dfs offsite init`, or `sudo dfs offsite join KEY`".to_owned())
}

/// Runs `dfs offsite run`.
pub(super) async fn run(args: &args::OffsiteRun, out: &mut dyn Write) -> Result<(), Failure> {
    let (folder, key, master) = (private::folder()?, Key::chosen(None)?, &args.master);
    let is_due = |state: &Offsite| {
        let every = state.plan.every - EARLY_MAX.min(state.plan.every / 10);
        state
            .complete
            .is_none_or(|last| last.at.after(every) <= SystemClock.wall())
    };
    match state(master).await? {
        state if args.if_due && !state.as_ref().is_some_and(is_due) => return Ok(()),
        state => drop(state.ok_or_else(unscheduled)?),
    }
    #[expect(clippy::disallowed_methods, reason = "machines must not share a token")]
    let (turn, token) = (lock()?, rand::random::<u64>().max(1));
    let claimed = match turn {
        Some(_) => claim(args, token).await?,
        None => Err(network::host_name()),
    };
    let (state, run) = match claimed {
        Ok(claimed) => claimed,
        Err(_) if args.if_due => return Ok(()),
        Err(host) => {
            return Err(Failure::Declined(format!(
                "a backup is running on {}",
                printable(host.as_bytes())
            )));
        }
    };
    let saved = tokio::select! {
        saved = save(master, key, &folder, (&state, &run)) => saved,
        () = renew(master, token) => Err(Fault::new("the run has lost its claim", "it was stopped, or could not reach the masters")),
    };
    let result = saved
        .as_ref()
        .map(|(.., figures)| *figures)
        .map_err(|fault| fault.kind.clone());
    change(master, OffsiteChange::End(token, result)).await?;
    let (restic, host, (bytes, files)) = saved?;
    print(
        out,
        format!(
            "complete as of {}: {} in {}",
            local(run.at),
            show_bytes(bytes),
            count(files, "file")
        ),
    )?;
    out.flush().map_err(machine("print"))?;
    backups::expire(&restic, &host, state.plan.keep).await?;
    if state
        .checked
        .map_or(state.since, |(at, _)| at)
        .after(UPKEEP)
        <= run.at
    {
        check(master, &restic, false, out).await?;
        restic.call(&["prune", "--json=false"], STALL).await?;
    }
    Ok(())
}

/// Renews the claim, and returns once the masters have ended it.
async fn renew(master: &args::Master, token: u64) {
    loop {
        sleep(RUN_RENEWAL).await;
        if let Ok(state) = change(master, OffsiteChange::Renew(token)).await
            && state
                .and_then(|state| state.run)
                .is_none_or(|run| run.token != token)
        {
            return;
        }
    }
}

/// Removes stale locks. restic trusts those of another machine for 30 minutes, although its run is dead.
async fn unlock(restic: &Restic, abandoned: &[String]) -> Result<(), Fault> {
    restic.call(&["unlock"], STALL).await?;
    if abandoned.is_empty() {
        return Ok(());
    }
    for id in restic
        .call(&["list", "locks", "--no-lock"], STALL)
        .await?
        .text
        .lines()
    {
        let lock = restic.call(&["cat", "lock", id, "--no-lock"], STALL).await;
        let lock: Value = lock
            .ok()
            .and_then(|said| serde_json::from_str(&said.text).ok())
            .unwrap_or_default();
        if abandoned.iter().all(|host| lock["hostname"] != **host) {
            return Ok(());
        }
    }
    restic
        .call(&["unlock", "--remove-all"], STALL)
        .await
        .map(drop)
}

/// Tags a partial backup with the files that it lacks, and describes the failure.
async fn note_unread(restic: &Restic, said: &Said, (id, folder): (&str, &Path)) -> Fault {
    let inside = |path: &String| {
        let inside = Path::new(path)
            .strip_prefix(folder)
            .unwrap_or(path.as_ref());
        Path::new("/")
            .join(inside.strip_prefix(FILES).unwrap_or(inside))
            .display()
            .to_string()
    };
    let tags = said
        .unread
        .0
        .iter()
        .map(|path| format!("{LACKS}{}", inside(path).replace(',', r"\x2c")));
    let _ = restic
        .call(
            &["tag", "--add", &Vec::from_iter(tags).join(","), id],
            STALL,
        )
        .await;
    let kind = format!("{} cannot be read", count(said.unread.1, "file"));
    let detail = format!(
        "all others are saved in a partial backup. See `dfs why PATH`{}",
        said.errors()
    );
    Fault::new(kind, detail)
}

/// Makes one backup. Returns its host name in the repository, and its bytes and files.
async fn save(
    master: &args::Master,
    key: Key,
    folder: &Path,
    (state, run): (&Offsite, &OffsiteRun),
) -> Result<(Restic, String, (u64, u64)), Fault> {
    key.check_place()
        .map_err(|why| Fault::new("the repository's disk is not mounted", why))?;
    let restic = Restic::with(key)?;
    if restic.id().await? != state.plan.repository {
        return Err(Fault::new(
            "its key is for another repository",
            "run `sudo dfs offsite join KEY` with the present key",
        ));
    }
    unlock(&restic, &state.abandoned).await?;
    let prepare = async || {
        let admin = Admin::of(master).await?;
        let host = format!("{HOST}{}", admin.status_again().await?.filesystem);
        let mount = mount_all(&admin, folder, &format!("at=/{}", run.snapshot)).await?;
        let settings = serde_json::to_vec_pretty(&Settings::fetch(&admin, &mount.point).await?)
            .expect("is plain data");
        fs::write(folder.join(settings::FILE), &settings).map_err(machine("write the settings"))?;
        Ok((host, mount, settings.len() as u64))
    };
    let (host, mount, own_bytes) = prepare()
        .await
        .map_err(|why: Failure| Fault::new("the snapshot cannot be mounted", why))?;
    let words = [
        "backup",
        "--host",
        &host,
        "--group-by",
        "host",
        "--tag",
        PARTIAL,
        "--time",
        &moment(run.at),
        "--no-scan",
        "--read-concurrency",
        "8",
        FILES,
        settings::FILE,
    ];
    let said = restic.attempt(&words, folder, STALL).await?;
    let was_mounted = mount.is_mounted();
    mount.end().await;
    let summary = said
        .values()
        .find(|value| value["message_type"] == "summary")
        .unwrap_or_default();
    let id = summary["snapshot_id"].as_str().unwrap_or_default();
    if said.code == INCOMPLETE {
        let fault = note_unread(&restic, &said, (id, folder)).await;
        let _ = backups::expire(&restic, &host, state.plan.keep).await;
        return Err(fault);
    }
    restic.require(said)?;
    // restic skips a missing folder, and saves a bare mount point, with exit code 0.
    if !was_mounted || !restic.has(id, &Path::new("/").join(FILES)).await? {
        return Err(Fault::new(
            "the mount of the snapshot has ended",
            "the backup is partial; repeat it",
        ));
    }
    restic.call(&["tag", "--set", COMPLETE, id], STALL).await?;
    let figure = |key| summary[key].as_u64().unwrap_or(0);
    let figures = (
        figure("total_bytes_processed").saturating_sub(own_bytes),
        figure("total_files_processed").saturating_sub(1),
    );
    Ok((restic, host, figures))
}

/// Verifies the repository's structure, and all or this week's part of its data.
pub(super) async fn check(
    master: &args::Master,
    restic: &Restic,
    is_all: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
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
        .attempt(&["check", "--json=false", &data], Path::new("/"), STALL)
        .await?;
    let (is_intact, errors) = (said.code == 0, said.errors());
    if said.code != 1 {
        restic.require(said)?;
    }
    if state.is_some() {
        change(master, OffsiteChange::Checked(is_intact)).await?;
    }
    match is_intact {
        true => print(
            out,
            format!(
                "the repository is intact; {} of its data was read",
                if is_all { "all" } else { "a twelfth" }
            ),
        ),
        false => Err(Failure::Needed(format!(
            "{} is damaged{errors}\nRepair it with `restic repair`, or begin a new one: `dfs offsite stop`, then `dfs offsite init`",
            restic.0.repository()
        ))),
    }
}
