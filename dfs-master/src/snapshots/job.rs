//! Runs one undo or clone: chooses its aim, counts its names, and restores them under lease recalls. A clone
//! has a hidden name until it is whole.
//!
//! A job has one step in the log at a time, so jobs take turns.

use super::state::{Claim, Purpose, SnapshotState};
use crate::space::{INODE_BYTES_MIN, Room};
use dfs_meta::{
    command::{Act, JobStep, SnapshotChange},
    reader::Reader,
    snapshots::{
        Restore, job, partial_name,
        plan::{Plan, aim},
        retention::PAUSE_PERCENT,
        turns,
    },
    tables::rows::{Cloning, Job, Running},
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{
        Asker, Retention, UndoAnswer, UndoNotes, UndoRefusal, UndoReport, UndoRequest, UndoScope,
        UndoState,
    },
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::sleep;

/// Maximum names in one command.
const NAMES_MAX: usize = 256;

/// The pause before an undo retries after a timeout.
const RETRY: Duration = Duration::from_secs(1);

/// A plan, and the names that it has produced for the next steps.
pub(super) struct Work {
    plan: Plan,
    names: Vec<Restore>,
}

/// The variants of an undo.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Restore,
    Dry,
    /// Copies into this directory.
    Clone(InodeId),
}

/// Resolves a request. Also says whether it continues an unfinished undo.
fn prepare(
    reader: &Reader,
    asker: Asker,
    request: UndoRequest,
    mode: Mode,
) -> Result<Result<(Job, bool), UndoRefusal>, FsError> {
    let view = || reader.view_tables();
    let unfinished = job::unfinished(&view(), &asker, &request)?;
    let unfinished = unfinished.filter(|_| !matches!(mode, Mode::Clone(_)));
    let continues = unfinished.is_some();
    let mut job = match unfinished {
        Some(job) => job,
        None => match aim(&view, &asker, &request)? {
            Ok(aimed) => {
                let scope = request.scope.logged();
                Job::new(asker, UndoRequest { scope, ..request }, aimed)
            }
            Err(refusal) => return Ok(Err(refusal)),
        },
    };
    if let Mode::Clone(to) = mode {
        redirect(&mut job, to);
    }
    Ok(Ok((job, continues)))
}

/// A job that has its claim.
pub(super) struct Runner<'a> {
    pub(super) snapshots: &'a SnapshotState,
    pub(super) token: u64,
    pub(super) claim: &'a Claim,
}

/// The cause of a job's failure, as shown to the user.
fn reason(error: &FsError) -> String {
    let limit = match error {
        FsError::QuotaOfBytes { limit, .. } => dfs_host::settings::show_bytes(*limit),
        FsError::QuotaOfInodes { limit, .. } => dfs_host::report::count(*limit, "inode"),
        other => return other.to_string(),
    };
    format!("it exceeds a quota of {limit}, which `dfs quota show` names")
}

impl Runner<'_> {
    fn running(&self) -> Result<Option<Running>, FsError> {
        Ok(turns::running(
            &self.snapshots.reader.view_tables(),
            self.token,
        )?)
    }

    /// Logs a step under the recall of these names, and of a half restored file.
    async fn log(
        &self,
        step: JobStep,
        mut touched: Vec<(InodeId, Option<Name>)>,
    ) -> Result<(), FsError> {
        if let Some((parent, inode)) = self.running()?.and_then(|one| one.partial) {
            touched.extend([(parent, Some(partial_name(inode))), (inode, None)]);
        }
        let act = match self.claim.purpose == Purpose::Alone {
            false => Act::Job(self.token, step),
            true => match step.alone() {
                Some(SnapshotChange::Pin(change)) => {
                    return self.snapshots.change_pins(change).await;
                }
                Some(change) => Act::Snapshots(change),
                None => return Ok(()),
            },
        };
        let sessions = &self.snapshots.sessions;
        match touched.is_empty() {
            true => sessions.act(act).await.map(drop),
            false => sessions.act_under_recall(act, || Ok(touched.clone())).await,
        }
    }

    /// Pins the snapshots. Returns `false` if the name of a clone is in use.
    async fn pin(&self, asker: &Asker, request: UndoRequest, mode: Mode) -> Result<bool, FsError> {
        let (snapshots, scope) = (self.snapshots, request.scope.logged());
        let mut cloning = None;
        if let Mode::Clone(to) = mode {
            cloning = snapshots
                .scan(move |reader| facts(reader, &request, to))
                .await?;
            if cloning.is_none() {
                return Ok(false);
            }
        }
        // Only an administrator's undo takes snapshots, which could displace those of other users.
        let is_present = matches!(scope, UndoScope::At(time) if time >= snapshots.proposer.now())
            && (asker.is_privileged || cloning.is_some());
        let pin = JobStep::Pin {
            scope,
            cloning,
            is_present,
        };
        self.log(pin, Vec::new()).await.map(|()| true)
    }

    /// Runs a plan to its end without restoring.
    async fn count(&self, job: &Job, continues: bool, mode: Mode) -> Result<Plan, FsError> {
        let mut plan = Plan::new(&self.snapshots.reader.view_tables(), job, continues)?;
        if mode == Mode::Dry {
            plan.list_paths();
        }
        while !plan.is_done() {
            let names = Vec::new();
            plan = self.advance(Work { plan, names }).await?.plan;
            self.claim
                .counted
                .store(plan.report.names, Ordering::Relaxed);
        }
        Ok(plan)
    }

    async fn advance(&self, mut work: Work) -> Result<Work, FsError> {
        let advance = move |reader: &Reader| {
            work.plan
                .advance(&reader.view_tables(), &mut work.names, NAMES_MAX)?;
            Ok(work)
        };
        self.snapshots.scan(advance).await
    }

    /// Starts the job, or returns the answer to a request that restores nothing.
    pub(super) async fn begin(
        &self,
        asker: Asker,
        request: UndoRequest,
        mode: Mode,
    ) -> Result<Result<Work, UndoAnswer>, FsError> {
        let snapshots = self.snapshots;
        let refused = |refusal| Ok(Err(UndoState::Refused(refusal).into()));
        snapshots.sessions.drain_all().await?;
        if !self.pin(&asker, request.clone(), mode).await? {
            return refused(UndoRefusal::NameInUse);
        }
        let history = snapshots.history_rows()?.0;
        if history.retention == Retention::NONE && history.snapshots.is_empty() {
            return refused(UndoRefusal::Off);
        }
        let prepared = snapshots.scan(move |reader| prepare(reader, asker, request, mode));
        let (job, continues) = match prepared.await? {
            Ok(prepared) => prepared,
            Err(refusal) => return refused(refusal),
        };
        let counted = self.count(&job, continues, mode).await?;
        let (notes, mut report) = (counted.notes(), counted.report);
        let refusal = match (report.names, job.request.subject.name.is_some()) {
            (0, true) if notes.withheld.count > 0 && !continues => Some(UndoRefusal::NotOwner),
            (0, true) if notes.in_use.count > 0 && !continues => Some(UndoRefusal::NameInUse),
            (0, _)
                if !continues
                    && notes.in_use.count + notes.withheld.count + notes.missing.count == 0 =>
            {
                Some(UndoRefusal::NothingRemoved)
            }
            _ => None,
        };
        if refusal.is_some() || mode == Mode::Dry {
            job::add_notes(&mut report, &notes);
            let state = refusal.map_or(UndoState::Ended(report), UndoState::Refused);
            return Ok(Err(UndoAnswer { state, notes }));
        }
        if let Mode::Clone(to) = mode {
            let planned = report.clone();
            snapshots
                .scan(move |reader| check_quotas(reader, to, &planned))
                .await?;
        }
        let free = snapshots.space.room().unwrap_or_default().bytes();
        let is_full = snapshots.space.reserve.lock().read_only();
        // An undo may take the last room, because its files would otherwise expire.
        if is_full
            || report.names > free / (2 * INODE_BYTES_MIN)
            || mode != Mode::Restore && !fits(snapshots, report.names, report.bytes).await?
        {
            return refused(UndoRefusal::NoRoom(report.names));
        }
        tracing::info!(directory = %job.request.subject.directory, names = report.names, "an undo begins");
        let work = self.start(&job, continues)?;
        self.log(JobStep::Begin(Box::new((job, report))), Vec::new())
            .await?;
        Ok(Ok(work))
    }

    fn start(&self, job: &Job, completes: bool) -> Result<Work, FsError> {
        let mut plan = Plan::new(&self.snapshots.reader.view_tables(), job, completes)?;
        plan.ids = 0..0;
        let names = Vec::new();
        Ok(Work { plan, names })
    }

    /// Runs the steps until the job has neither work nor a pin. Returns the notes of a finished plan.
    pub(super) async fn finish(&self, mut work: Option<Work>) -> Option<UndoNotes> {
        loop {
            let done = match (self.running().ok()?, work.take()) {
                (None, Some(work)) => return Some(work.plan.notes()),
                (None, None) => match self.log(JobStep::Unpin, Vec::new()).await {
                    Ok(()) if self.running().ok()?.is_none() => return None,
                    unpinned => unpinned,
                },
                // After an error the plan starts again, because the step may have been applied.
                (Some(running), rest) => {
                    self.step(running, rest).await.map(|rest| work = Some(rest))
                }
            };
            let Err(error) = done else { continue };
            let has_failed = !matches!(error, FsError::Unavailable(_))
                && self
                    .log(JobStep::Fail(reason(&error)), Vec::new())
                    .await
                    .is_ok();
            if !has_failed {
                sleep(RETRY).await;
            }
            // An empty step shows whether the log still runs. Its end deserves no warning.
            let is_logging = has_failed
                || self
                    .log(JobStep::Restore(u64::MAX, Vec::new()), Vec::new())
                    .await
                    .is_ok();
            if is_logging {
                tracing::warn!("a step of an undo failed: {error}");
            }
        }
    }

    async fn step(
        &self,
        Running { undo, job, .. }: Running,
        work: Option<Work>,
    ) -> Result<Work, FsError> {
        let snapshots = self.snapshots;
        let is_full = snapshots.space.reserve.lock().read_only();
        let grows = self.claim.purpose == Purpose::Clone && undo.report.done < undo.report.names;
        if is_full || grows && !fits(snapshots, 0, 0).await? {
            let why = "the disk of the master is full, or nearly; make space on it";
            return Err(FsError::NoSpace(why.to_owned()));
        }
        let mut work = match (work, job) {
            (Some(work), _) => work,
            (None, Some(job)) => {
                self.log(JobStep::DropPartial, Vec::new()).await?;
                self.start(&job, true)?
            }
            (None, None) => {
                return Err(FsError::Invalid("an earlier build has begun it".to_owned()));
            }
        };
        if work.plan.ids.is_empty() {
            let left = undo.report.names - undo.report.done;
            work.plan.ids = snapshots.new_inodes(left.min(NAMES_MAX as u64)).await?;
        }
        while work.names.len() < NAMES_MAX && !work.plan.is_done() && !work.plan.ids.is_empty() {
            work = self.advance(work).await?;
        }
        if work.names.is_empty() {
            let notes = Box::new(work.plan.notes());
            let renamed = renamed(snapshots, &undo.request)?;
            self.log(JobStep::End(notes), renamed).await?;
            return Ok(work);
        }
        let mut touched = Vec::new();
        for one in &work.names {
            touched.push((one.parent, Some(one.name.clone())));
            touched.extend(one.source.is_none().then_some((one.inode, None)));
        }
        let restore = JobStep::Restore(undo.report.done, work.names.clone());
        self.log(restore, touched).await?;
        let done = self
            .running()?
            .map_or(0, |after| after.undo.report.done - undo.report.done);
        work.names
            .drain(..usize::try_from(done).expect("a step has few names"));
        Ok(work)
    }
}

/// The most bytes that a file has in the tables.
const INLINE_BYTES: u64 = 4096;
/// The pages that rows may need which no checkpoint has written yet.
const UNWRITTEN_BYTES: u64 = 64 << 20;
/// A clone leaves at least the room for its next step.
const STEP_BYTES: u64 = 2 << 20;

/// The room that both the leader and a majority of the voters have.
fn room(snapshots: &SnapshotState) -> Room {
    let (own, group) = (
        snapshots.space.room().unwrap_or_default(),
        &snapshots.host.group,
    );
    let (membership, mut others) = (group.membership(), group.peers.answering(|one| one.member));
    others.retain(|id| membership.voters.contains(id));
    let of = |id| group.rooms.lock().get(id).copied().unwrap_or(u64::MAX);
    let mut lacks = Vec::from_iter(others.iter().map(|id| own.bytes().saturating_sub(of(id))));
    lacks.push(0);
    lacks.sort_unstable();
    own.without(lacks.get(membership.majority() - 1).copied().unwrap_or(0))
}

/// Whether these further names and bytes leave enough room for snapshots and for other writers.
pub(super) async fn fits(
    snapshots: &SnapshotState,
    names: u64,
    bytes: u64,
) -> Result<bool, FsError> {
    let present = snapshots.reader.totals()?.inodes;
    let fits_beside = |other: u64| {
        let room = room(snapshots);
        // Old versions inflate the average, and files on minions the bytes.
        let by_size = 2 * INODE_BYTES_MIN + (bytes / names.max(1)).min(INLINE_BYTES);
        let needed = names.saturating_mul(by_size.min(room.inode_bytes(present)));
        let left = room.without(needed.saturating_add(other));
        left.bytes() > STEP_BYTES && !left.is_below(PAUSE_PERCENT)
    };
    if fits_beside(UNWRITTEN_BYTES) {
        return Ok(true);
    }
    snapshots.checkpoint().await?;
    Ok(fits_beside(0))
}

/// The facts of a clone, or `None` if its name is in use.
pub(super) fn facts(
    reader: &Reader,
    request: &UndoRequest,
    to: InodeId,
) -> Result<Option<Cloning>, FsError> {
    let (UndoScope::At(_), Some(name)) = (request.scope, request.new_name.clone()) else {
        return Err(FsError::Invalid(
            "a clone needs a time and a new name".to_owned(),
        ));
    };
    match reader.lookup(to, &name) {
        Ok(_) => return Ok(None),
        Err(FsError::NotFound) => {}
        Err(error) => return Err(error),
    }
    Ok(Some(Cloning {
        token: request.token,
        from: request.subject.directory,
        name,
        snapshot: None,
    }))
}

/// Points a resolved job at the destination.
pub(super) fn redirect(job: &mut Job, to: InodeId) {
    job.request.subject.directory = to;
    job.request.new_name = Some(job.request.hidden_name());
}

/// Refuses a copy that would exceed a quota of its destination.
fn check_quotas(reader: &Reader, to: InodeId, planned: &UndoReport) -> Result<(), FsError> {
    for (_, quota) in reader.quotas_of(to)? {
        let exceeds = |limit: Option<u64>, used: u64, more| {
            limit.is_some_and(|limit| used.saturating_add(more) > limit)
        };
        if exceeds(quota.limits.bytes, quota.counted.bytes, planned.bytes)
            || exceeds(quota.limits.inodes, quota.counted.inodes, planned.names)
        {
            return Err(FsError::NoSpace(format!(
                "a quota of the destination has no room for {} under {} names; see `dfs quota show`",
                dfs_host::settings::show_bytes(planned.bytes),
                planned.names
            )));
        }
    }
    Ok(())
}

/// The two names that the end of this undo changes, if it is a clone.
pub(super) fn renamed(
    snapshots: &SnapshotState,
    request: &UndoRequest,
) -> Result<Vec<(InodeId, Option<Name>)>, FsError> {
    let clone = snapshots.pins()?.clone_of(request.token);
    let names = clone
        .into_iter()
        .flat_map(|clone| [clone.name, request.hidden_name()]);
    Ok(names
        .map(|name| (request.subject.directory, Some(name)))
        .collect())
}
