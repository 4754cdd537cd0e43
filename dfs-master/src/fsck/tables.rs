//! Audits the tables for `dfs check`, one run at a time on a throttled thread, and applies the fixes.
//!
//! A run is cancelled when no client polls it any more.

use crate::sessions::Sessions;
use dfs_host::{clock::Clock, task, threads};
use dfs_meta::{
    command::Act,
    fsck::{Ended, Fault, Fix, audit, with_place},
    reader::Reader,
};
use dfs_proto::{
    error::FsError,
    service::{TableFault, TablesCheck, TablesCheckRequest},
};
use parking_lot::{Condvar, Mutex};
use std::{sync::Arc, time::Duration};

/// Maximum fixes in one command.
const FIXES: usize = 256;
/// The rows that an audit reads for a typical inode: itself twice, its name four times, and its content.
const ROWS_PER_INODE: u64 = 7;
/// Maximum duration of a progress poll.
const HANG: Duration = Duration::from_secs(1);

/// Starts an audit or joins the running one, and returns its progress.
pub(crate) async fn tables(
    sessions: &Arc<Sessions>,
    runs: &Runs,
    wish: TablesCheckRequest,
) -> Result<TablesCheck, FsError> {
    let run = match wish.run {
        Some(number) => runs.get(number).ok_or_else(|| {
            FsError::Invalid(format!("check {number} is over: another one began since"))
        })?,
        None => {
            let totals = sessions.reader.totals()?;
            let of = ROWS_PER_INODE * totals.inodes + totals.blocks;
            let (run, fresh) = runs.begin(of, &sessions.host.clock, wish.repair);
            if fresh {
                task::spawn(carry_out(Arc::clone(sessions), Arc::clone(&run), wish));
            }
            run
        }
    };
    let asked = threads::blocking(move || run.ask(HANG)).await;
    asked.map_err(|error| FsError::Unavailable(error.to_string()))
}

async fn carry_out(sessions: Arc<Sessions>, run: Arc<Run>, wish: TablesCheckRequest) {
    let fixed = check_and_fix(&sessions, &run, wish).await;
    run.end(fixed.map_err(|error| error.to_string()));
}

async fn check_and_fix(
    sessions: &Arc<Sessions>,
    run: &Arc<Run>,
    wish: TablesCheckRequest,
) -> Result<u64, FsError> {
    sessions.checkpoint().await?;
    let (reader, carried) = (sessions.reader.clone(), Arc::clone(run));
    let looking = threads::blocking(move || carried.carry_out(&reader, wish.hurry));
    let fixes: Vec<Fix> = looking
        .await
        .map_err(|error| FsError::Unavailable(error.to_string()))?;
    if !run.decide_repair() {
        return Ok(0);
    }
    let fixes = with_place(fixes, || sessions.ids.inode());
    let mut fixed = 0;
    for part in fixes.chunks(FIXES) {
        fix(sessions, part).await?;
        fixed += part.len() as u64;
    }
    Ok(fixed)
}

/// Recalls the affected leases, then applies the fixes that are still valid.
async fn fix(sessions: &Sessions, part: &[Fix]) -> Result<(), FsError> {
    let touched = |reader: &Reader, part: &[Fix]| {
        let (view, mut touched) = (reader.view_tables(), Vec::new());
        for fix in part {
            touched.extend(fix.touches(&view)?);
        }
        Ok(touched)
    };
    // The recall repeats these reads on the runtime's thread, and must find the rows in memory.
    let copy = part.to_vec();
    sessions.scan(move |reader| touched(reader, &copy)).await?;
    sessions
        .act_under_recall(Act::Fix(part.to_vec()), || touched(&sessions.reader, part))
        .await
}

/// A run that is not polled for this long is cancelled.
const ABANDONED: Duration = Duration::from_secs(30);
/// Maximum length of one pause. A run pauses for as long as it has worked beside changes.
const REST_MAX: Duration = Duration::from_millis(20);

/// One audit run.
pub struct Run {
    /// Identifies the run in polls.
    number: u64,
    state: Mutex<State>,
    /// Notified when the run ends.
    over: Condvar,
    clock: Arc<dyn Clock>,
}

struct State {
    report: TablesCheck,
    asked: Duration,
    stopped: bool,
    /// Whether a client has requested repair.
    repair: bool,
    /// Whether `repair` is final.
    decided: bool,
}

/// A leader's latest audit run.
#[derive(Default)]
pub struct Runs(Mutex<Option<Arc<Run>>>);

impl Runs {
    /// Cancels the current run, so that shutdown does not wait for it.
    pub fn stop(&self) {
        if let Some(run) = &*self.0.lock() {
            run.state.lock().stopped = true;
            run.over.notify_all();
        }
    }

    /// Returns the latest run if it has this number.
    pub fn get(&self, number: u64) -> Option<Arc<Run>> {
        let last = self.0.lock().clone();
        last.filter(|run| run.number == number)
    }

    /// Joins the current run or creates one. Returns `true` with a new run, which the caller must
    /// execute. A `repair` request does not join a run that has already decided against repair.
    pub fn begin(&self, of: u64, clock: &Arc<dyn Clock>, repair: bool) -> (Arc<Run>, bool) {
        let mut last = self.0.lock();
        let number = last.as_ref().map_or(0, |run| run.number) + 1;
        match &*last {
            Some(run) if run.join(repair) => (Arc::clone(run), false),
            _ => {
                let report = TablesCheck {
                    run: number,
                    of,
                    ..TablesCheck::default()
                };
                let asked = clock.monotonic();
                let run = Arc::new(Run {
                    number,
                    state: Mutex::new(State {
                        report,
                        asked,
                        stopped: false,
                        repair,
                        decided: false,
                    }),
                    over: Condvar::new(),
                    clock: Arc::clone(clock),
                });
                *last = Some(Arc::clone(&run));
                (run, true)
            }
        }
    }
}

impl Run {
    /// Joins this run if it can still serve the request.
    fn join(&self, repair: bool) -> bool {
        let mut state = self.state.lock();
        if state.report.ended || repair && state.decided && !state.repair {
            return false;
        }
        state.repair |= repair;
        true
    }

    /// Returns whether to repair. Later requests cannot change the decision.
    pub fn decide_repair(&self) -> bool {
        let mut state = self.state.lock();
        state.decided = true;
        state.repair
    }

    /// Audits the last checkpoint and returns the fixes. Blocks until done.
    pub fn carry_out(&self, reader: &Reader, hurry: bool) -> Vec<Fix> {
        let mut since = self.clock.monotonic();
        let mut applied = reader.applied();
        let mut proceed = |rows| {
            let is_alone = std::mem::replace(&mut applied, reader.applied()) == applied;
            let now = self.clock.monotonic();
            let rest = now.saturating_sub(since).min(REST_MAX);
            let mut state = self.state.lock();
            state.report.rows = rows;
            let wanted = !state.stopped && now.saturating_sub(state.asked) < ABANDONED;
            if wanted && !hurry && !is_alone {
                self.over.wait_for(&mut state, rest);
            }
            since = self.clock.monotonic();
            wanted
        };
        let stored = reader.stored().map_err(Ended::from);
        let found = stored.and_then(|stored| audit(&stored, &mut proceed));
        let mut state = self.state.lock();
        match found {
            Ok(faults) => {
                let describe = |fault: &Fault| TableFault {
                    what: fault.what.clone(),
                    fixable: fault.fix.is_some(),
                };
                state.report.faults = faults.listed.iter().map(describe).collect();
                state.report.more = faults.more;
                let fixes = faults.listed.into_iter().filter_map(|fault| fault.fix);
                fixes.collect()
            }
            Err(error) => {
                state.report.failure = Some(error.to_string());
                Vec::new()
            }
        }
    }

    /// Ends the run with the number of fixes applied, or an error.
    pub fn end(&self, fixed: Result<u64, String>) {
        let mut state = self.state.lock();
        match fixed {
            Ok(fixed) => state.report.fixed = fixed,
            Err(why) => state.report.failure = Some(why),
        }
        state.report.ended = true;
        drop(state);
        self.over.notify_all();
    }

    /// Blocks until the run ends or `patience` elapses, then returns its progress.
    pub fn ask(&self, patience: Duration) -> TablesCheck {
        let mut state = self.state.lock();
        state.asked = self.clock.monotonic();
        if !state.report.ended {
            self.over.wait_for(&mut state, patience);
            state.asked = self.clock.monotonic();
        }
        state.report.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::clock::ManualClock;
    use dfs_meta::apply::{MemoryTables, Settings, Storage};
    use dfs_meta::tables::{rows::InodeRow, txn::Tables};
    use dfs_proto::{attr::FileKind, id::InodeId, time::Timestamp};

    #[test]
    fn only_one_audit_runs_at_a_time() {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        let runs = Runs::default();
        let (first, fresh) = runs.begin(7, &clock, false);
        assert!(fresh);
        assert!(!runs.begin(7, &clock, false).1, "it is joined");
        let storage = Storage::Memory(Arc::new(MemoryTables::default()));
        let tables = Tables::open(&storage, Settings::default()).expect("opens");
        assert_eq!(first.carry_out(&Reader::of(tables), true), []);
        assert!(!first.ask(Duration::ZERO).ended);
        first.end(Ok(3));
        let report = first.ask(Duration::ZERO);
        assert_eq!(
            (report.run, report.of, report.ended, report.fixed),
            (1, 7, true, 3)
        );
        let (second, fresh) = runs.begin(7, &clock, false);
        assert!(fresh && second.number == 2);
        assert!(runs.get(1).is_none() && runs.get(2).is_some());
    }

    #[test]
    fn a_repair_request_joins_a_run_until_repair_is_decided() {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        let runs = Runs::default();
        let (first, _) = runs.begin(7, &clock, false);
        assert!(!runs.begin(7, &clock, true).1);
        assert!(first.decide_repair(), "it is joined");
        first.end(Ok(0));
        let (second, _) = runs.begin(7, &clock, false);
        assert!(!second.decide_repair() && !runs.begin(7, &clock, false).1);
        assert!(runs.begin(7, &clock, true).1, "it is too late for that one");
    }

    #[test]
    fn a_master_that_stops_waits_for_no_run() {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        let tables = Tables::open(&Storage::Memory(Arc::default()), Settings::default());
        let tables = tables.expect("opens");
        for inode in 1..3000 {
            let row = InodeRow::new(FileKind::File, 0, (0, 0), Timestamp::EPOCH);
            let done = tables.transact(|txn| {
                txn.put(InodeId(inode), &row);
                Ok::<_, dfs_meta::tables::damage::Damage>(())
            });
            done.expect("it is done");
        }
        tables.checkpoint_now().expect("written");
        let runs = Runs::default();
        let (run, _) = runs.begin(7, &clock, false);
        runs.stop();
        assert_eq!(run.carry_out(&Reader::of(tables), true), []);
        let report = run.ask(Duration::ZERO);
        assert!(report.failure.expect("it was ended").contains("ended"));
    }
}
