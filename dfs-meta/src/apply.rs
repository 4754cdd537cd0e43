//! The metadata state machine: applies each log entry to the tables once, in order.
//!
//! This is the only writer of the tables. The same commands produce the same tables on every
//! machine and in every run (N1). A refused command leaves only its reply. Checkpoints start only
//! between entries, where the tables are consistent.

mod minions;

pub use crate::tables::{
    damage::Damage,
    txn::{Incoming, MemoryTables, Rewriter, Settings, Storage},
};
use crate::{
    blocks::{collect_garbage, fragmentation, replicas, retained, seal, space},
    cold,
    command::{
        Act, Command, CompactionStep, Level, MarkChange, Measured, Outcome, Position, UseId,
    },
    fsck::fix,
    identity, late, machines,
    namespace::{open, session},
    operate::{batch, lapse, operate, operate_in_part},
    policy, quota,
    reader::Reader,
    replies::{self, Admission},
    snapshots::{self, turns},
    tables::{
        level,
        rows::{
            BoundedRow, ChaptersRow, EpochTimesRow, EpochsRow, FilesystemRow, InodeRow,
            KeyNumberRow, NumbersRow, RecoveredRow, ReservedInodesRow,
        },
        txn::{Draft, Drafted, Rows, Tables, Txn},
    },
    volumes,
};
use dfs_proto::{
    attr::FileKind,
    change::{Change, Changed},
    error::FsError,
    id::{BlockId, InodeId, SessionId},
    log::Chapter,
    time::Timestamp,
};
use minions::{drain, own_minion, register};
use std::ops::ControlFlow;

/// The state machine.
#[derive(Debug)]
pub struct Machine {
    pub(crate) tables: Tables,
    /// The damage that stopped the machine.
    stopped: Option<Damage>,
}

impl Machine {
    /// Opens the tables at their last checkpoint. Log replay resumes after [`Machine::position`].
    pub fn open(storage: &Storage, settings: Settings) -> Result<Machine, Damage> {
        let tables = Tables::open(storage, settings)?;
        let stopped = None;
        Ok(Machine { tables, stopped })
    }

    /// The last entry applied.
    pub fn position(&self) -> Position {
        self.tables.position()
    }

    /// The index of the last entry applied; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.tables.index()
    }

    /// Applies the commands of one log entry and returns their outcomes in the same order.
    ///
    /// Entries must arrive in log order. Blank and membership entries have no commands. On damage
    /// the master must stop, because its replies would be unreliable.
    pub fn apply(&mut self, at: Position, commands: &[Command]) -> Result<Vec<Outcome>, Damage> {
        self.publish(self.reader().prepare(at, commands))
    }

    /// Like [`Machine::apply`], for an entry that was prepared after the previous one was applied.
    /// This reads no stored row.
    pub fn publish(&mut self, prepared: Prepared) -> Result<Vec<Outcome>, Damage> {
        let Prepared {
            at,
            outcomes,
            drafted,
        } = prepared;
        self.ensure_running()?;
        let applied = self.tables.index();
        if at.index <= applied {
            return Err(Damage::Content(format!(
                "log entry {} came after {applied}: the log and the tables do not belong together; \
                 restore the master's folder as a whole",
                at.index
            )));
        }
        self.tables.checkpoint_if_large();
        let outcomes = outcomes.map_err(|damage| {
            let damage = Damage::Content(damage.to_string());
            self.stopped = Some(damage.clone());
            damage
        })?;
        self.tables.publish(drafted, at);
        Ok(outcomes)
    }

    fn ensure_running(&self) -> Result<(), Damage> {
        self.stopped.clone().map_or(Ok(()), Err)
    }

    /// Starts a background checkpoint. Returns `false` if one is running or nothing changed.
    ///
    /// Call this every few seconds. `apply` also starts one when the overlay grows large.
    pub fn checkpoint(&mut self) -> Result<bool, Damage> {
        self.ensure_running()?;
        Ok(self.tables.checkpoint())
    }

    /// Waits until all applied entries are synced to the tables' file.
    pub fn checkpoint_now(&mut self) -> Result<Position, Damage> {
        self.ensure_running()?;
        self.tables.checkpoint_now()
    }

    /// Replaces all rows with an image ([`Reader::image`]) and syncs. An error changes
    /// nothing.
    pub fn install(&mut self, rows: &mut dyn std::io::Read) -> Result<Position, Damage> {
        let installed = self.tables.install(rows)?;
        self.stopped = None;
        Ok(installed)
    }

    /// Like [`Machine::install`], for an image of [`Rewriter::receive`].
    pub fn adopt(&mut self, image: Incoming) -> Result<Position, Damage> {
        self.tables.adopt(image).inspect(|_| self.stopped = None)
    }

    /// Returns the handle that loads images and shrinks the tables' file.
    pub fn rewriter(&self) -> Rewriter {
        self.tables.rewriter()
    }

    /// Returns a checksum of the rows that changed since the last call, and starts the next one.
    /// Machines that applied the same entries in between return the same number (M10).
    pub fn take_digest(&mut self) -> Option<u32> {
        self.tables.take_digest()
    }

    /// The tables themselves, for tests that damage them.
    #[cfg(test)]
    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Returns a reader of the applied state, usable from any thread.
    pub fn reader(&self) -> Reader {
        Reader::of(self.tables.clone())
    }
}

impl Drop for Machine {
    /// Waits for a running checkpoint, because its thread holds the tables' file.
    fn drop(&mut self) {
        self.tables.settle();
    }
}

/// The effects of a log entry, which no reader sees yet.
pub struct Prepared {
    at: Position,
    outcomes: Result<Vec<Outcome>, FsError>,
    drafted: Drafted,
}

impl Reader {
    /// Computes the effects of the next log entry, for [`Machine::publish`].
    pub fn prepare(&self, at: Position, commands: &[Command]) -> Prepared {
        let mut draft = self.tables.draft();
        let outcomes = commands
            .iter()
            .map(|one| apply_one(&mut draft, at.index, one));
        Prepared {
            outcomes: outcomes.collect(),
            drafted: draft.finish(),
            at,
        }
    }

    /// Runs commands without effect, which brings their rows into memory. Returns the number of rows
    /// that they would change.
    pub fn rehearse(&self, commands: &[Command]) -> Result<usize, FsError> {
        let mut draft = self.tables.draft();
        for command in commands {
            apply_one(&mut draft, self.applied() + 1, command)?;
        }
        Ok(draft.read_targets()?)
    }
}

/// Applies one command and fails only on damage. A refusal is an outcome, even for inconsistent
/// rows: every master and every replay refuses alike.
fn apply_one(draft: &mut Draft, index: u64, command: &Command) -> Result<Outcome, FsError> {
    let now = command.now;
    draft.transact(|txn| {
        txn.set_time(now, level::has(txn, Level::WRONG_CLOCKS)?);
        let outcome = match &command.act {
            Act::Change {
                ticket,
                change,
                grant,
            } => {
                return once(txn, *ticket, index, &command.act, |txn| {
                    lapse::admit(txn, *ticket, change)?;
                    if operate_in_part(txn, now, ticket.session, change, grant)? {
                        return Ok(None);
                    }
                    operate(txn, now, ticket.session, change, grant).map(Some)
                });
            }
            Act::Batch(ticket, changes) => {
                return once(txn, *ticket, index, &command.act, |txn| {
                    lapse::check(txn, *ticket)?;
                    batch::apply(txn, now, ticket.session, changes).map(Some)
                });
            }
            Act::Hold(ticket, intent, inodes) => {
                return once(txn, *ticket, index, &command.act, |txn| {
                    lapse::check(txn, *ticket)?;
                    let held = open::hold_all(txn, ticket.session, *intent, inodes)?;
                    Ok(Some(Changed::Held(held)))
                });
            }
            &Act::BeginChapter { after, process } => chapter(
                txn,
                Chapter {
                    start: index,
                    after,
                    process,
                    began: now,
                },
            ),
            other => act(txn, now, other),
        };
        match outcome {
            Ok(outcome) => Ok(outcome),
            Err(damage @ FsError::Damaged(_)) => Err(damage),
            Err(refused) => {
                txn.forget();
                Ok(Outcome::Refused(refused))
            }
        }
    })
}

/// Applies a session's change at most once, and stores the result in the reply cache. A step
/// without a result leaves the ticket unused, so a retry continues the work.
fn once(
    txn: &mut Txn<'_>,
    ticket: dfs_proto::change::Ticket,
    index: u64,
    act: &Act,
    carry_out: impl FnOnce(&mut Txn<'_>) -> Result<Option<Changed>, FsError>,
) -> Result<Outcome, FsError> {
    let ends_session = matches!(act, Act::Change { change, .. } if *change == Change::EndSession);
    let progress = match replies::admit(txn, ticket)? {
        Admission::New(progress) => progress,
        Admission::Again((index, answer)) => return Ok(Outcome::Changed { index, answer }),
        // Ending a session drops its reply cache, so a retry finds the session already ended.
        Admission::Refused(FsError::SessionEnded(_)) if ends_session => {
            let answer = Ok(Changed::Done);
            return Ok(Outcome::Changed { index, answer });
        }
        Admission::Refused(refused) => {
            let answer = Err(refused);
            return Ok(Outcome::Changed { index, answer });
        }
    };
    let Some(answer) = carry_out(txn).transpose() else {
        return Ok(Outcome::Unfinished(Box::new(act.clone())));
    };
    match &answer {
        Err(FsError::Damaged(_)) => return answer.map(|_| Outcome::Done),
        Err(_) => txn.forget(),
        Ok(_) => {}
    }
    if !ends_session {
        replies::remember(txn, ticket, progress, index, &answer)?;
    }
    Ok(Outcome::Changed { index, answer })
}

/// Applies any act other than a session's change.
fn act(txn: &mut Txn<'_>, now: Timestamp, act: &Act) -> Result<Outcome, FsError> {
    match act {
        Act::Format {
            filesystem,
            uid,
            gid,
            mode,
        } => format(txn, now, *filesystem, (*uid, *gid), *mode),
        Act::BeginEpoch { log_end } => epoch(txn, now, *log_end),
        Act::RotateKeys { steps } => rotate_keys(txn, *steps),
        Act::ReserveInodes { until } => reserve_inodes(txn, *until),
        Act::Recover {
            log_end,
            epochs,
            minions,
        } => recover(txn, now, *log_end, (*epochs, *minions)),
        Act::OpenSession {
            session,
            host,
            purpose,
        } => session::begin(txn, now, *session, host, purpose).map(|()| Outcome::Done),
        Act::EndSession { session } => lapse::fence(txn, now, *session).map(|()| Outcome::Done),
        Act::Late(session, change) => late::apply(txn, now, *session, change),
        Act::Dormant(id, is) => session::set_dormant(txn, *id, *is).map(|()| Outcome::Done),
        Act::Silent(id, hours) => session::note_silence(txn, *id, *hours).map(|()| Outcome::Done),
        Act::ShortenLeases(id) => session::shorten_leases(txn, *id).map(|()| Outcome::Done),
        Act::RegisterMinion(registration) => register(txn, registration),
        Act::OwnSession(id, owner) => session::own(txn, *id, *owner).map(|()| Outcome::Done),
        Act::OwnMinion(minion, owner) => own_minion(txn, *minion, *owner),
        Act::DrainMinion { minion, drains } => drain(txn, *minion, Some(*drains)),
        Act::RemoveMinion { minion } => drain(txn, *minion, None),
        Act::SealMeasured {
            block,
            measured,
            waited,
        } => seal_measured(txn, now, (*block, None), measured, *waited),
        Act::SealFrom(from, all) => seal_measured(txn, now, (from.block, Some(*from)), all, true),
        Act::Bound => bound(txn),
        Act::Level(level) => raise_level(txn, *level),
        Act::Replicas(news) => each(news, |(block, minion, news)| {
            replicas::note(txn, *block, *minion, *news)
        }),
        Act::CollectGarbage {
            before,
            blocks_max,
            rows_max,
        } => collect_garbage(txn, now, *before, (*blocks_max, *rows_max)),
        Act::Quota { .. } | Act::QuotaRule(..) | Act::Policy { .. } => rule(txn, act),
        Act::Count { entries_max } => count(txn, *entries_max),
        Act::Punch { blocks } => done(fragmentation::decide(txn, now, blocks)),
        Act::Punched(all) => done(fragmentation::carried_out(txn, now, all)),
        Act::Compaction {
            block,
            session,
            step,
        } => compaction(txn, now, (*session, *block), step),
        Act::Backup(change) => done(retained::apply(txn, now, change)),
        Act::Volume(volume, change) => {
            volumes::change::apply(txn, now, *volume, change).map(|()| Outcome::Done)
        }
        Act::Marks(change) => marks(txn, now, change),
        Act::Overtaken(opens, mark) => each(opens, |one| open::set_overtaken(txn, *one, *mark)),
        Act::Machines(change) => machines::apply(txn, now, change).map(|()| Outcome::Done),
        Act::Cold(change) => cold::apply(txn, now, change).map(|()| Outcome::Done),
        Act::Trust(actor, change) => identity::apply(txn, now, actor, change).map(Outcome::Audited),
        Act::Snapshots(change) => snapshots::apply(txn, now, change).map(|()| Outcome::Done),
        Act::Job(token, step) => turns::apply(txn, now, *token, step).map(|()| Outcome::Done),
        Act::Fix(fixes) => each(fixes, |one| fix(txn, now, one)),
        Act::Change { .. } | Act::Batch(..) | Act::Hold(..) => unreachable!("these have tickets"),
        Act::BeginChapter { .. } => unreachable!("this needs its entry's index"),
    }
}

fn done(result: Result<(), Damage>) -> Result<Outcome, FsError> {
    Ok(result.map(|()| Outcome::Done)?)
}

fn bound(txn: &mut Txn<'_>) -> Result<Outcome, FsError> {
    txn.put((), &BoundedRow);
    Ok(Outcome::Done)
}

fn raise_level(txn: &mut Txn<'_>, level: Level) -> Result<Outcome, FsError> {
    if !level::has(txn, Level::FULL_SQUASH)? {
        identity::retain_rights(txn)?;
    }
    if level >= Level::GATHERING && !level::has(txn, Level::GATHERING)? {
        fragmentation::begin_search(txn)?;
    }
    let before = txn.row::<Level>(())?.unwrap_or(level);
    txn.put((), &before.max(level));
    bound(txn)
}

fn marks(txn: &mut Txn<'_>, now: Timestamp, change: &MarkChange) -> Result<Outcome, FsError> {
    let rest = fragmentation::change_marks(txn, now, change)?;
    let unfinished = |rest| Outcome::Unfinished(Box::new(Act::Marks(rest)));
    Ok(rest.map_or(Outcome::Done, unfinished))
}

fn seal_measured(
    txn: &mut Txn<'_>,
    now: Timestamp,
    at: (BlockId, Option<UseId>),
    measured: &[Measured],
    waited: bool,
) -> Result<Outcome, FsError> {
    Ok(match seal::by_measure(txn, now, at, measured, waited)? {
        ControlFlow::Break(length) => Outcome::Sealed(length),
        ControlFlow::Continue(from) => {
            Outcome::Unfinished(Box::new(Act::SealFrom(from, measured.to_vec())))
        }
    })
}

fn count(txn: &mut Txn<'_>, entries_max: u32) -> Result<Outcome, FsError> {
    let more = policy::inherit::step(txn, entries_max)? == 0;
    Ok(Outcome::Counted { more })
}

/// Sets or removes a directory's quota or policy.
fn rule(txn: &mut Txn<'_>, act: &Act) -> Result<Outcome, FsError> {
    match act {
        Act::Quota { directory, limits } => quota::defaults::set_own(txn, *directory, *limits),
        Act::QuotaRule(directory, change) => quota::defaults::change(txn, *directory, *change),
        Act::Policy { directory, copies } => match copies {
            Some(copies) => policy::set::set(txn, *directory, *copies),
            None => policy::set::remove(txn, *directory),
        },
        _ => unreachable!("the caller sends only quotas and policies"),
    }
    .map(|()| Outcome::Done)
}

fn each<T>(all: &[T], act: impl FnMut(&T) -> Result<(), FsError>) -> Result<Outcome, FsError> {
    all.iter().try_for_each(act)?;
    Ok(Outcome::Done)
}

fn rotate_keys(txn: &mut Txn<'_>, steps: u64) -> Result<Outcome, FsError> {
    let before = txn.row::<KeyNumberRow>(())?.unwrap_or_default();
    let number = before.number.saturating_add(steps);
    txn.put((), &KeyNumberRow { number });
    Ok(Outcome::Done)
}

fn reserve_inodes(txn: &mut Txn<'_>, until: u64) -> Result<Outcome, FsError> {
    let before = txn.row::<ReservedInodesRow>(())?;
    let until = before.map_or(until, |before| before.until.max(until));
    txn.put((), &ReservedInodesRow { until });
    Ok(Outcome::Done)
}

fn chapter(txn: &mut Txn<'_>, chapter: Chapter) -> Result<Outcome, FsError> {
    let mut chapters = txn.row::<ChaptersRow>(())?.unwrap_or_default();
    chapters.begin(chapter);
    txn.put((), &chapters);
    Ok(Outcome::Done)
}

fn epoch(txn: &mut Txn<'_>, now: Timestamp, log_end: u64) -> Result<Outcome, FsError> {
    let mut numbers = txn.row::<NumbersRow>(())?.unwrap_or_default();
    numbers.epoch += 1;
    txn.put((), &numbers);
    let mut epochs = txn.row::<EpochsRow>(())?.unwrap_or_default();
    epochs.begin(numbers.epoch, log_end);
    txn.put((), &epochs);
    if let Some(mut times) = txn.row::<EpochTimesRow>(())? {
        times.begin(numbers.epoch, now);
        txn.put((), &times);
    }
    Ok(Outcome::EpochBegun(numbers.epoch))
}

/// Begins an epoch after recovery, skipping all ids that the lost log tail may have allocated.
fn recover(
    txn: &mut Txn<'_>,
    now: Timestamp,
    log_end: u64,
    (epochs, minions): (u64, u32),
) -> Result<Outcome, FsError> {
    let mut numbers = txn.row::<NumbersRow>(())?.unwrap_or_default();
    numbers.epoch += epochs;
    numbers.minion = numbers.minion.saturating_add(minions);
    txn.put((), &numbers);
    let at = now;
    let epoch = numbers.epoch + 1;
    txn.put((), &RecoveredRow { at, epoch });
    self::epoch(txn, now, log_end)
}

fn collect_garbage(
    txn: &mut Txn<'_>,
    now: Timestamp,
    before: Timestamp,
    (blocks_max, rows_max): (u32, u32),
) -> Result<Outcome, FsError> {
    let left = collect_garbage::trim_step(txn, now, rows_max)?;
    let left = session::clear_step(txn, now, left)?;
    let blocks = collect_garbage::decide(txn, (before, now), blocks_max)?;
    let full = blocks.len() >= usize::try_from(blocks_max).unwrap_or(usize::MAX);
    Ok(Outcome::Collected {
        blocks,
        more: left == 0 || full,
    })
}

fn compaction(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (session, block): (SessionId, BlockId),
    step: &CompactionStep,
) -> Result<Outcome, FsError> {
    let files = match step {
        CompactionStep::Begin(replicas, wants) => {
            fragmentation::begin(txn, session, block, replicas, *wants)?;
            Vec::new()
        }
        CompactionStep::End(length) => {
            fragmentation::end(txn, now, session, block, *length)?;
            Vec::new()
        }
        CompactionStep::Swap(moves) => fragmentation::swap(txn, now, block, moves, None)?.0,
        CompactionStep::SwapFrom(moves, from) => {
            match fragmentation::swap(txn, now, block, moves, Some(*from))? {
                (files, Some(next)) => return Ok(Outcome::SwappedUntil(files, next)),
                (files, None) => files,
            }
        }
    };
    Ok(Outcome::Swapped(files))
}

/// Creates an empty file system. Does nothing if it already exists with this id.
fn format(
    txn: &mut Txn<'_>,
    now: Timestamp,
    filesystem: dfs_proto::id::FilesystemId,
    owner: (u32, u32),
    mode: u16,
) -> Result<Outcome, FsError> {
    let row = &FilesystemRow {
        filesystem,
        created: now,
    };
    if let Some(there) = txn.row::<FilesystemRow>(())? {
        return if there.filesystem == row.filesystem {
            Ok(Outcome::Done)
        } else {
            Err(FsError::WrongFilesystem {
                ours: there.filesystem,
                theirs: row.filesystem,
            })
        };
    }
    let root = InodeRow {
        links: 2,
        parent: InodeId::ROOT,
        ..InodeRow::new(FileKind::Directory, mode, owner, now)
    };
    txn.insert((), row);
    txn.insert(InodeId::ROOT, &root);
    space::count(txn, |totals| totals.inodes += 1)?;
    Ok(Outcome::Done)
}
