//! `dfs offsite run`: expires, prunes, saves and checks under a claim of the masters, and reports to them,
//! also across a failover.

use super::{
    backups::HOST,
    key::Key,
    masters::{self, change, has_run, state},
    private,
    restic::{Fault, LOCKED, Restic, STALL},
    save::{FULL, Saving, lost_claim},
    upkeep::{self, UPKEEP},
};
use crate::{
    args,
    shared::{
        admin::{
            Admin,
            retry::{OUTAGE_MAX, through_outage},
        },
        failure::{Failure, machine},
        network,
        snapshots::local,
        text::{count, print, printable},
    },
};
use dfs_host::{
    clock::{Clock, SystemClock},
    folder, paths,
    settings::show_bytes,
};
use dfs_proto::{
    service::{
        Offsite, OffsiteChange, OffsiteDetails, OffsiteProgress, OffsiteResult, OffsiteRun,
        RUN_RENEWAL, RUN_TERM,
    },
    time::Timestamp,
};
use std::{fs::File, io::Write, path::Path, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

/// A backup may begin this early, so that the timer's steps do not delay each day's.
const EARLY_MAX: Duration = Duration::from_secs(450);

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

/// Whether the interval has passed since the last backup, complete or partial.
fn is_due(state: &Offsite, details: &OffsiteDetails) -> bool {
    let every = state.plan.every - EARLY_MAX.min(state.plan.every / 10);
    let last = [state.complete.map(|last| last.at), details.saved];
    last.into_iter()
        .flatten()
        .all(|at| has_passed(every, at, SystemClock.wall()))
}

/// Whether an interval is over. A start in the future came from a wrong clock, and delays nothing.
fn has_passed(interval: Duration, since: Timestamp, now: Timestamp) -> bool {
    since.after(interval) <= now || since.is_far_after(now)
}

fn is_damaged(state: &Offsite) -> bool {
    state.checked.is_some_and(|(_, is_intact)| !is_intact)
}

/// Whether an earlier run may have left an upload, and the index may be rewritten for it.
///
/// Any failure counts, because the attempts during an outage replace the record of the upload's own.
/// A new index needs deletions, and that of a damaged repository is left to the administrator.
fn may_resume(state: &Offsite) -> bool {
    let failure = state.failure.as_ref().map(|(_, why)| why);
    let refuses =
        failure.is_some_and(|why| upkeep::UNDELETED.iter().any(|kind| why.contains(kind)));
    (failure.is_some() || !state.abandoned.is_empty()) && !refuses && !is_damaged(state)
}

/// Runs `dfs offsite run`.
pub(super) async fn run(args: &args::OffsiteRun, out: &mut dyn Write) -> Result<(), Failure> {
    let (folder, key, master) = (private::folder()?, Key::chosen(None)?, &args.master);
    let (state, details) = (state(master).await?, masters::details(master).await?);
    if args.if_due && !state.as_ref().is_some_and(|state| is_due(state, &details)) {
        return Ok(());
    }
    state.ok_or_else(unscheduled)?;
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
    let progress = watch::Sender::default();
    let mut work = Work {
        master,
        state,
        run,
        details,
        result: OffsiteResult::default(),
        faults: Vec::new(),
    };
    let ended = tokio::select! {
        ended = work.steps(key, &folder, progress.clone()) => ended,
        () = renew(master, token, &progress) => Err(lost_claim()),
    };
    work.note(ended, false);
    report(work, out).await
}

/// Ends the claim with the run's result.
async fn report(work: Work<'_>, out: &mut dyn Write) -> Result<(), Failure> {
    let Work {
        master,
        run,
        mut result,
        faults,
        ..
    } = work;
    let kinds = Vec::from_iter(faults.iter().map(|fault| &*fault.kind));
    result.failure = (!kinds.is_empty()).then(|| kinds.join("; "));
    let complete = result.complete;
    change(master, OffsiteChange::Finish(run.token, result)).await?;
    if let Some((bytes, files)) = complete {
        let (bytes, files) = (show_bytes(bytes), count(files, "file"));
        print(
            out,
            format!("complete as of {}: {bytes} in {files}", local(run.at)),
        )?;
    }
    let lines = Vec::from_iter(
        faults
            .into_iter()
            .map(|fault| Failure::from(fault).to_string()),
    );
    match lines.is_empty() {
        true => Ok(()),
        false => Err(Failure::Declined(lines.join("\n"))),
    }
}

/// Renews the claim, and returns once the masters have ended it.
async fn renew(master: &args::Master, token: u64, progress: &watch::Sender<OffsiteProgress>) {
    loop {
        sleep(RUN_RENEWAL).await;
        let renewal = OffsiteChange::Advance(token, progress.borrow().clone());
        if change(master, renewal)
            .await
            .is_ok_and(|state| !has_run(state, token))
        {
            return;
        }
    }
}

/// A claimed run, with its results so far.
struct Work<'a> {
    master: &'a args::Master,
    state: Offsite,
    run: OffsiteRun,
    details: OffsiteDetails,
    result: OffsiteResult,
    faults: Vec<Fault>,
}

impl Work<'_> {
    /// Opens the repository, and runs the steps that are due.
    async fn steps(
        &mut self,
        key: Key,
        folder: &Path,
        progress: watch::Sender<OffsiteProgress>,
    ) -> Result<(), Fault> {
        key.check_place()
            .map_err(|why| Fault::new("the repository's disk is not mounted", why))?;
        let (master, mut restic) = (self.master, Restic::with(key)?);
        (restic.upload_max, restic.progress) = (self.details.options.upload_max, progress);
        if restic.id().await? != self.state.plan.repository {
            let remedy = "run `sudo dfs offsite join KEY` with the present key";
            return Err(Fault::new("its key is for another repository", remedy));
        }
        let status = through_outage(OUTAGE_MAX, async || {
            Admin::of(master).await?.status_again().await
        });
        let (restic, host) = (&restic, &format!("{HOST}{}", status.await?.filesystem));
        // Only restic judges whether a lock is stale.
        self.note(restic.call(&["unlock"], STALL).await.map(drop), false);

        let (now, since, keep) = (self.run.at, self.state.since, self.state.plan.keep);
        let weeks = |last: Option<_>, weeks| has_passed(UPKEEP * weeks, last.unwrap_or(since), now);
        let last = self.details.saved.unwrap_or(self.state.newest());
        let before_gap =
            Some(last).filter(|last| now.is_far_after(last.after(self.state.plan.every)));
        let times = (now, before_gap);
        let keep = (!self.details.options.is_append_only).then_some(keep);
        if keep.is_some() && self.state.failure.iter().any(|(_, why)| why.contains(FULL)) {
            upkeep::release_reserve(restic);
            self.note(upkeep::expire(restic, host, keep, times).await, true);
            self.result.has_pruned = self.note(upkeep::prune(restic).await, true);
        } else if keep.is_some() && may_resume(&self.state) {
            upkeep::adopt_uploads(restic).await;
        }
        upkeep::hold_reserve(restic);
        let (run, excluded) = (&self.run, &self.details.options.excluded);
        let saved = Saving {
            master,
            restic,
            folder,
            host,
            run,
            excluded,
            is_damaged: is_damaged(&self.state),
        }
        .save(&mut self.result)
        .await;
        self.note(saved, false);

        let (pruned, checked) = (self.details.pruned, self.state.checked.map(|(at, _)| at));
        self.note(upkeep::expire(restic, host, keep, times).await, true);
        // A prune discards the data of an unfinished backup, which the next run would reuse.
        if keep.is_some() && weeks(pruned, 1) && self.result.has_saved && !self.result.has_pruned {
            self.result.has_pruned = self.note(upkeep::prune(restic).await, !weeks(pruned, 2));
        }
        if weeks(checked, 1) {
            let verdict = upkeep::check(master, restic, false).await;
            self.note(verdict.map(drop), !weeks(checked, 2));
        }
        Ok(())
    }

    /// Records the outcome of a step, and returns whether it is done. One that `may_wait` yields to another restic.
    fn note(&mut self, outcome: Result<(), Fault>, may_wait: bool) -> bool {
        match outcome {
            Ok(()) => return true,
            Err(fault) if may_wait && fault.code == Some(LOCKED) => {
                eprintln!(
                    "dfs: another restic has a lock, so the repository's upkeep waits for the next run"
                );
            }
            Err(fault) if self.faults.iter().any(|known| known.kind == fault.kind) => {}
            Err(fault) => self.faults.push(fault),
        }
        false
    }
}
