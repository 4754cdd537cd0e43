//! Copies a tree from a snapshot, removes it over several snapshots, and undoes the removal.

use super::{
    Historian,
    copy::{Copy, Seen, subtree},
};
use crate::{
    command::{Act, Grant, JobStep, Outcome},
    snapshots::{
        plan::{Plan, aim},
        turns::running,
    },
    tables::{
        rows::{Job, UndoRow},
        txn::Rows,
    },
    tests::model::driver::Driver,
};
use dfs_proto::{
    attr::FileKind,
    change::{Change, Remover, RemoverKind, Ticket},
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    service::{Asker, Subject, UndoReport, UndoRequest, UndoScope},
};

/// The name of the copy in the root. The main model never uses it.
const COPY: &[u8] = b"copy";

pub(super) fn name(bytes: &[u8]) -> Name {
    Name::new(bytes).expect("it is a name")
}

impl Historian {
    pub(super) fn copy_remove_and_undo(&mut self, driver: &mut Driver) {
        if self.snapshot().is_none() {
            return;
        }
        let snapshots = self.history().snapshots;
        let from = snapshots[driver.up_to(100) as usize % snapshots.len()];
        // A request by time finds the last snapshot of that time.
        let from = *snapshots
            .iter()
            .rfind(|one| one.time == from.time)
            .expect("it is there");
        // The next base displaces this one.
        if from.is_base {
            return;
        }
        let tops = self.copies[&from.number]
            .keys()
            .filter(|path| path.len() == 1 && path[0] != COPY);
        let tops: Vec<Vec<u8>> = tops.map(|path| path[0].clone()).collect();
        let Some(top) = tops.get(driver.up_to(100) as usize % tops.len().max(1)) else {
            return;
        };
        let expected = subtree(&self.copies[&from.number], top);
        let report = self.undo(driver, (top, Some(COPY)), UndoScope::At(from.time));
        if report.failure.is_some() {
            return self.remove_copy(|_| {});
        }
        assert_eq!(report.lost > 0, expected.values().any(Seen::is_damaged));
        if report.lost == 0 {
            assert_eq!(subtree(&self.present(), COPY), expected);
            self.snapshot();
            self.remove_copy(|historian| {
                if driver.one_in(4) {
                    historian.snapshot();
                }
            });
            // Without a time, an earlier copy would return in place of an empty directory.
            let scope = match expected.len() {
                1 => UndoScope::Since(self.now),
                _ => UndoScope::Latest,
            };
            self.undo(driver, (COPY, None), scope);
            assert_eq!(subtree(&self.present(), COPY), expected);
            self.pair.note("Undo", None);
        }
        self.remove_copy(|_| {});
    }

    fn undo(
        &mut self,
        driver: &mut Driver,
        (old, new): (&[u8], Option<&[u8]>),
        scope: UndoScope,
    ) -> UndoReport {
        let request = UndoRequest {
            token: self.id(),
            subject: Subject {
                directory: InodeId::ROOT,
                name: Some(name(old)),
            },
            new_name: new.map(name),
            scope,
            user: None,
        };
        let job = self
            .job(Asker::privileged(), request)
            .expect("it is not refused");
        self.carry_out(driver, &job)
    }

    /// Resolves a request, unless it is refused.
    pub(super) fn job(&self, asker: Asker, request: UndoRequest) -> Option<Job> {
        let reader = self.pair.reader();
        let aimed = match aim(&|| reader.view_tables(), &asker, &request) {
            Err(FsError::Denied(_)) => return None,
            aimed => aimed.expect("reads").ok()?,
        };
        Some(Job::new(asker, request, aimed))
    }

    /// Runs an undo in short steps. Sometimes it plans anew, as a new leader would.
    pub(super) fn carry_out(&mut self, driver: &mut Driver, job: &Job) -> UndoReport {
        let reader = self.pair.reader();
        let (token, is_alone) = (job.request.token, driver.one_in(3));
        let log = |historian: &mut Historian, step: JobStep| match is_alone {
            true => step.alone().map_or(Outcome::Done, |change| {
                historian.act(Act::Snapshots(change))
            }),
            false => historian.act(Act::Job(token, step)),
        };
        let (scope, cloning, is_present) = (job.request.scope, None, false);
        log(
            self,
            JobStep::Pin {
                scope,
                cloning,
                is_present,
            },
        );
        let begin = JobStep::Begin(Box::new((job.clone(), UndoReport::default())));
        assert_eq!(log(self, begin), Outcome::Done);
        let row = || {
            let read = reader.view_tables();
            let running = running(&read, token).unwrap().map(|one| one.undo);
            running.or(read.row::<UndoRow>(()).unwrap()).unwrap()
        };
        let (mut work, mut completes) = (None, false);
        while row().is_running() {
            let (mut plan, mut names) = work.take().unwrap_or_else(|| {
                log(self, JobStep::DropPartial);
                let mut plan = Plan::new(&reader.view_tables(), job, completes).expect("reads");
                (plan.ids, completes) = (self.id + 1..self.id + 100_000, true);
                self.id = plan.ids.end;
                (plan, Vec::new())
            });
            let limit = 1 + driver.up_to(20) as usize;
            while names.len() < limit && !plan.is_done() {
                names.extend(plan.step(&reader.view_tables()).expect("reads"));
            }
            let done = row().report.done;
            let change = match names.is_empty() {
                true => JobStep::End(Box::new(plan.notes())),
                false => JobStep::Restore(done, names.clone()),
            };
            match log(self, change) {
                // The main model sets quotas on the root, and a copy stops at them.
                Outcome::Refused(
                    error @ (FsError::QuotaOfBytes { .. } | FsError::QuotaOfInodes { .. }),
                ) if job.request.new_name.is_some() => {
                    log(self, JobStep::Fail(error.to_string()));
                }
                outcome => assert_eq!(outcome, Outcome::Done),
            }
            names.drain(..usize::try_from(row().report.done - done).expect("few"));
            work = Some((plan, names)).filter(|_| !driver.one_in(3));
            self.compact(driver);
        }
        row().report
    }

    /// Removes the copy from its leaves on, and calls `between` after each name.
    fn remove_copy(&mut self, mut between: impl FnMut(&mut Historian)) {
        let (session, present): (_, Copy) = (SessionId(self.id()), self.present());
        let (host, purpose) = (String::new(), String::new());
        self.act(Act::OpenSession {
            session,
            host,
            purpose,
        });
        // The command begins after every change of the copy.
        self.now.seconds += 1;
        let remover = Remover {
            command: session.0,
            began: self.now,
            uid: 0,
            kind: RemoverKind::Tool,
            program: "rm".to_owned(),
        };
        let below = present
            .iter()
            .rev()
            .filter(|(path, _)| path.first().is_some_and(|first| first == COPY));
        for (sequence, (path, seen)) in (1..).zip(below) {
            let (last, above) = path.split_last().expect("it is below the root");
            let (parent, name) = (present[above].attr.inode, name(last));
            let is_directory = seen.attr.kind == FileKind::Directory;
            let change = Change::removal(parent, name, is_directory, Some(remover.clone()));
            let ticket = Ticket {
                session,
                sequence,
                all_below: sequence,
            };
            let outcome = self.act(Act::Change {
                ticket,
                change,
                grant: Grant::Nothing,
            });
            assert!(
                matches!(outcome, Outcome::Changed { answer: Ok(_), .. }),
                "{outcome:?}"
            );
            between(self);
        }
        self.act(Act::EndSession { session });
    }
}
