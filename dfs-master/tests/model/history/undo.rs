//! Copies a tree from a snapshot, removes it over several snapshots, and undoes the removal.

use super::{
    Historian,
    copy::{Copy, Seen, subtree},
};
use crate::driver::Driver;
use dfs_master::{
    engine::command::{Act, Grant, HistoryChange, Outcome},
    history::plan::plan,
    tables::{rows::UndoRow, txn::Rows},
};
use dfs_proto::{
    attr::FileKind,
    change::{Change, Ticket},
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    service::{Subject, UndoReport, UndoRequest, UndoScope},
};

/// The name of the copy in the root. The main model never uses it.
const COPY: &[u8] = b"copy";

fn name(bytes: &[u8]) -> Name {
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

    /// Runs an undo in short steps. Each step plans anew, as a new leader would.
    fn undo(
        &mut self,
        driver: &mut Driver,
        (old, new): (&[u8], Option<&[u8]>),
        scope: UndoScope,
    ) -> UndoReport {
        let base = self.take(HistoryChange::Base).expect("snapshots are on");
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
        let planned = |historian: &Historian| {
            plan(&historian.pair.reader().view_tables(), &request, base).expect("plans")
        };
        let first = planned(self);
        let ids = self.id + 1..self.id + 1 + first.inodes;
        self.id = ids.end;
        self.change(HistoryChange::BeginUndo(Box::new(UndoRow {
            request: request.clone(),
            base,
            ids: vec![ids],
            resume: None,
            report: first.report.clone(),
        })));
        loop {
            let undo: Option<UndoRow> = self.pair.reader().view_tables().row(()).expect("reads");
            let undo = undo.expect("it has begun");
            if !undo.is_running() {
                return undo.report;
            }
            assert_eq!(planned(self), first);
            let names = first.next(&undo, 1 + driver.up_to(20) as usize);
            match self.act(Act::History(HistoryChange::Restore(
                undo.report.done,
                names,
            ))) {
                // The main model sets quotas on the root, and a copy stops at them.
                Outcome::Refused(
                    error @ (FsError::QuotaOfBytes { .. } | FsError::QuotaOfInodes { .. }),
                ) if new.is_some() => {
                    self.change(HistoryChange::FailUndo(error.to_string()));
                }
                outcome => assert_eq!(outcome, Outcome::Done),
            }
            self.compact(driver);
        }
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
        let below = present
            .iter()
            .rev()
            .filter(|(path, _)| path.first().is_some_and(|first| first == COPY));
        for (sequence, (path, seen)) in (1..).zip(below) {
            let (last, above) = path.split_last().expect("it is below the root");
            let (parent, name) = (present[above].attr.inode, name(last));
            let change = match seen.attr.kind {
                FileKind::Directory => Change::Rmdir { parent, name },
                _ => Change::Unlink { parent, name },
            };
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
