//! Records the beginning and end of an undo, and finds the unfinished ones that a request continues or
//! overlaps.

use super::{pins, query, tree};
use crate::tables::{
    damage::Damage,
    rows::{Aim, DirentRow, InodeRow, Job, JobsRow, Running, SnapshotsRow, UndoRow, UndoneRow},
    snapshot::SnapshotView,
    txn::{Rows, Txn},
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{Asker, Subject, UndoNotes, UndoReport, UndoRequest, UndoScope},
};
use std::collections::BTreeSet;

/// Maximum reports of earlier undos.
const UNDONE_MAX: usize = 16;

/// The same once jobs take turns. All of them may end in one entry.
const UNDONE_TOGETHER_MAX: usize = 64;

/// The most undos that can be continued.
const UNFINISHED_MAX: usize = 16;

/// The user and the path at which an undo restores.
fn target<'a>(asker: &'a Asker, request: &'a UndoRequest) -> (Option<u32>, InodeId, Vec<&'a Name>) {
    let name = request.new_name.as_ref().or(request.subject.name.as_ref());
    // A caller without a path is known by its directory.
    let top = if asker.path.is_empty() {
        request.subject.directory
    } else {
        asker.root
    };
    (
        asker.limited().map(|user| user.uid),
        top,
        asker.path.iter().chain(name).collect(),
    )
}

/// The unfinished undo of the same user and path, under the request's token.
pub fn unfinished(
    read: &impl Rows,
    asker: &Asker,
    request: &UndoRequest,
) -> Result<Option<Job>, FsError> {
    let history = read.row::<SnapshotsRow>(())?.unwrap_or_default();
    let is_meant = |job: &Job| {
        let is_retained = match job.aim {
            Aim::Name { snapshot, .. } | Aim::Removals { snapshot, .. } => {
                history.newest_in(snapshot..snapshot + 1).is_some()
            }
            Aim::Since | Aim::Nothing => true,
        };
        let is_repeat =
            (request.scope, &request.subject) == (job.request.scope, &job.request.subject);
        let is_alike = request.scope == UndoScope::Latest || is_repeat;
        is_retained && is_alike && target(asker, request) == target(&job.asker, &job.request)
    };
    let jobs = read.row::<JobsRow>(())?.unwrap_or_default();
    let Some(mut job) = jobs.unfinished.into_iter().find(is_meant) else {
        return Ok(None);
    };
    (job.request.token, job.asker.user) = (request.token, asker.user.clone());
    let directory = job.request.subject.directory;
    if read.row::<InodeRow>(directory)?.is_none() || is_superseded(read, &job)? {
        return Ok(None);
    }
    query::places(read, &job.asker, directory)?;
    Ok(Some(job))
}

/// Whether the path of an unfinished undo has had another file or tree since.
fn is_superseded(read: &impl Rows, job: &Job) -> Result<bool, Damage> {
    let (request, top) = (&job.request, job.request.subject.directory);
    let (
        Aim::Name {
            directory,
            snapshot,
            removed,
        },
        Some(old),
    ) = (job.aim, &request.subject.name)
    else {
        return Ok(false);
    };
    let (past, name) = (
        SnapshotView { read, snapshot },
        request.new_name.as_ref().unwrap_or(old),
    );
    let entry = past.row::<DirentRow>((directory, old))?;
    let original = entry
        .map(|entry| tree::linked(&past, entry.inode))
        .transpose()?
        .flatten();
    Ok(match tree::present(read, top, name)? {
        Some((_, row)) => original.is_none_or(|original| !tree::is_back(&row, &original)),
        // A new undo finds the last removal by itself.
        None => removed.is_some() || read.any(tree::entry_versions(top, Some(name)))?,
    })
}

pub(super) fn begin(txn: &mut Txn<'_>, job: &Job, planned: &UndoReport) -> Result<(), Damage> {
    if let Some(earlier) = txn.row::<UndoRow>(())? {
        let mut reports = txn.row::<UndoneRow>(())?.unwrap_or_default().reports;
        let most = if txn.is_bounded()? {
            UNDONE_TOGETHER_MAX
        } else {
            UNDONE_MAX
        };
        reports.truncate(most - 1);
        reports.insert(0, (earlier.request.token, earlier.report));
        txn.put((), &UndoneRow { reports });
    }
    let mut unfinished = txn.row::<JobsRow>(())?.unwrap_or_default().unfinished;
    unfinished.retain(|one| target(&one.asker, &one.request) != target(&job.asker, &job.request));
    let latest = Some(job.clone());
    txn.put(
        (),
        &JobsRow {
            latest,
            unfinished,
            ..JobsRow::default()
        },
    );
    txn.put((), &progress(job, planned));
    Ok(())
}

/// The progress of a job at its beginning.
pub(super) fn progress(job: &Job, planned: &UndoReport) -> UndoRow {
    let report = UndoReport {
        names: planned.names.max(1),
        removed: planned.removed,
        snapshot: planned.snapshot,
        ..UndoReport::default()
    };
    let mut request = job.request.clone();
    request.user = job.asker.limited().map(|user| user.uid);
    UndoRow {
        request,
        unused: (0, Vec::new()),
        resume: None,
        report,
    }
}

/// The undo that runs alone, as all do until the masters have format level 8.
pub fn alone(read: &impl Rows) -> Result<Option<Running>, Damage> {
    let Some(undo) = read.row::<UndoRow>(())?.filter(UndoRow::is_running) else {
        return Ok(None);
    };
    let JobsRow {
        latest: job,
        partial,
        ..
    } = read.row(())?.unwrap_or_default();
    Ok(Some(Running { undo, job, partial }))
}

/// Stores the progress of that undo.
pub(super) fn store_alone(txn: &mut Txn<'_>, running: &Running) -> Result<(), Damage> {
    let mut jobs = txn.row::<JobsRow>(())?.unwrap_or_default();
    if std::mem::replace(&mut jobs.partial, running.partial) != running.partial {
        txn.put((), &jobs);
    }
    txn.put((), &running.undo);
    Ok(())
}

/// Adds the names that a plan has left out to a report.
pub fn add_notes(report: &mut UndoReport, notes: &UndoNotes) {
    report.skipped += notes.in_use.count;
    report.skipped_paths.clone_from(&notes.in_use.paths);
    report.foreign = notes.withheld.count;
    report.lost += notes.missing.count;
}

pub(super) fn end(txn: &mut Txn<'_>, mut undo: UndoRow, notes: &UndoNotes) -> Result<(), Damage> {
    undo.report.names = undo.report.done;
    add_notes(&mut undo.report, notes);
    txn.put((), &undo);
    let jobs = txn.row::<JobsRow>(())?.unwrap_or_default();
    let notes = notes.clone();
    txn.put((), &JobsRow { notes, ..jobs });
    Ok(())
}

pub(super) fn fail(txn: &mut Txn<'_>, mut undo: UndoRow, why: &str) -> Result<(), Damage> {
    undo.report.failure = Some(why.to_owned());
    txn.put((), &undo);
    if pins::row(txn)?.clone_of(undo.request.token).is_some() {
        return Ok(());
    }
    let mut jobs = txn.row::<JobsRow>(())?.unwrap_or_default();
    if let Some(job) = jobs.latest.clone() {
        jobs.unfinished.truncate(UNFINISHED_MAX - 1);
        jobs.unfinished.insert(0, job);
        txn.put((), &jobs);
    }
    // A copy of the present must find its snapshot again.
    let mut history = txn.row::<SnapshotsRow>(())?.unwrap_or_default();
    let mut copies = Vec::from_iter(pins::row(txn)?.of_copies());
    copies.extend(
        super::trash::row(txn)?
            .claims
            .iter()
            .map(|one| one.snapshot),
    );
    history
        .snapshots
        .iter_mut()
        .filter(|one| !copies.contains(&one.number))
        .for_each(|one| one.is_base = false);
    txn.put((), &history);
    Ok(())
}

/// A subject's place in the tree.
#[derive(Clone, Debug)]
pub struct Reach {
    subject: Subject,
    /// Its directory, and those above.
    above: BTreeSet<InodeId>,
    /// The inodes that have or had its path.
    tops: Vec<InodeId>,
}

impl Reach {
    /// Locates a subject. A removed directory has its last place.
    pub fn of(read: &impl Rows, subject: Subject) -> Result<Reach, Damage> {
        let (mut above, mut at) = (BTreeSet::new(), subject.directory);
        while above.insert(at)
            && let Some(row) = query::newest(read, at)?
        {
            at = row.parent;
        }
        let tops = match &subject.name {
            Some(name) => query::earlier_entries(read, subject.directory, name)?
                .iter()
                .map(|(inode, _)| *inode)
                .collect(),
            None => vec![subject.directory],
        };
        Ok(Reach {
            subject,
            above,
            tops,
        })
    }

    /// Whether one subject contains the other.
    pub fn overlaps(&self, other: &Reach) -> bool {
        self.subject == other.subject || self.contains(other) || other.contains(self)
    }

    fn contains(&self, other: &Reach) -> bool {
        self.tops
            .iter()
            .any(|top| other.above.contains(top) || other.tops.contains(top))
    }
}
