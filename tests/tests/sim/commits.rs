//! A database commits through its redo block, while machines lose power at each step of a commit.
//!
//! Client 1 appends a numbered record to a log and syncs it. Only then does it write that number to a data
//! file. Client 2 reads both files after each fault, while the failed machines are still down.
//!
//! - R1, R3, R5: a reader finds each acknowledged record, and no page older than its last sync.
//! - R2: in no state of the masters' tables is the data file ahead of the log. A snapshot has each record that
//!   was acknowledged before it, and each one of which client 2 had heard.
//! - R4: no record changes, and nothing becomes a conflict copy, except for changes that were saved without a lease.

use crate::{
    book::below,
    client::{CALLER, finish, name, read},
    faults::Faults,
    invariants::copies::{self, PATIENCE},
    run::Run,
    world::{Place, RESTART, World},
};
use dfs_client::{Dfs, Error, OpenFile, OpenHow, absence};
use dfs_host::disk::{Crash, Disk};
use dfs_master::leader::Leader;
use dfs_meta::tables::{
    damage::Damage,
    key::all,
    rows::{InodeRow, LateRow, RedoRow, SnapshotsRow},
    snapshot::SnapshotView,
    txn::Rows,
};
use dfs_proto::{attr::SetAttr, id::InodeId, wire::within};
use futures::future::join;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// The bytes of a record or page, which repeats its number.
const RECORD: usize = 600;
/// The pages that the database overwrites in turn. The data file also grows by a byte for each record.
const PAGES: usize = 8;
const GROWTH_AT: u64 = (PAGES * RECORD) as u64;
/// The time in which the database or the reader must continue after a fault. A client uses no lease for
/// 120 s after a call has timed out.
const RESUMES: Duration = Duration::from_secs(180);

const WRITER: Place = Place::Client(1);

/// The oracle.
#[derive(Default)]
pub(crate) struct Commits {
    /// The log, the data file, and a file whose size is the last record of which client 2 has heard.
    files: Cell<Option<[InodeId; 3]>>,
    /// The number of the last acknowledged record. The first one is 1.
    acknowledged: Cell<u64>,
    /// The last synced number of each page.
    pages: RefCell<[u64; PAGES]>,
    /// Whether the writer lost power while its disk still had changes that it saved without a lease.
    may_have_stale_copy: Cell<bool>,
    /// The next work of client 2.
    errand: Cell<Option<Errand>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Errand {
    Read,
    Snapshot,
}

fn bytes_of(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(RECORD / 8)
}

fn number_in(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(*bytes.first_chunk()?);
    (bytes == bytes_of(number)).then_some(number)
}

async fn open(dfs: &Dfs, inode: InodeId) -> Result<Arc<OpenFile>, Error> {
    Ok(dfs.open(inode, OpenHow::default()).await?.file)
}

async fn make_files(dfs: &Dfs) -> Result<[InodeId; 3], Error> {
    let mut files = [InodeId::ROOT; 3];
    for (inode, text) in files.iter_mut().zip(["log", "data", "heard"]) {
        *inode = match absence(dfs.lookup(InodeId::ROOT, &name(text)).await)? {
            Some(found) => found.inode,
            None => {
                dfs.create(InodeId::ROOT, &name(text), 0o644, CALLER)
                    .await?
                    .0
                    .inode
            }
        };
    }
    dfs.sync_names().await?;
    Ok(files)
}

/// Commits until the first error.
async fn transact(world: &World, dfs: &Dfs, [log, data, _]: [InodeId; 3]) -> Result<(), Error> {
    let commits = &world.commits;
    let (log, data) = (open(dfs, log).await?, open(dfs, data).await?);
    // The record after the last acknowledged one may be there or not, so it is written again.
    let mut number = commits.acknowledged.get();
    while !world.is_over() {
        let (last, page) = (number, usize::try_from(number).expect("is small") % PAGES);
        number += 1;
        let commit = async {
            log.write(Some(last * RECORD as u64), &bytes_of(number), false)
                .await?;
            log.fsync().await?;
            commits.acknowledged.set(number);
            Ok(())
        };
        let checkpoint = async {
            data.write(Some((page * RECORD) as u64), &bytes_of(last), false)
                .await?;
            data.write(Some(GROWTH_AT + last), &[1], false).await?;
            match below(40) {
                0 => data.flush().await?,
                1..=20 => {
                    data.fsync().await?;
                    commits.pages.borrow_mut()[page] = last;
                }
                _ => {}
            }
            Ok(())
        };
        let both = async {
            let (committed, written) = join(commit, checkpoint).await;
            committed.and(written)
        };
        finish(world, 1, "transaction", both).await?;
        sleep(Duration::from_millis(below(6) as u64)).await;
    }
    Ok(())
}

/// Reads both files, and compares them with the acknowledgements before the read.
async fn verify(world: &World, dfs: &Dfs, [log, data, _]: [InodeId; 3]) -> Result<(), Error> {
    let (acknowledged, synced) = (
        world.commits.acknowledged.get(),
        *world.commits.pages.borrow(),
    );
    let pages = read(&*open(dfs, data).await?, 0, PAGES * RECORD).await?;
    let log = read(&*open(dfs, log).await?, 0, 64 << 20).await?;
    let records = log.chunks(RECORD).zip(1..);
    let whole = records.take_while(|(bytes, number)| number_in(bytes) == Some(*number));
    let (whole, mut book) = (whole.count() as u64, world.book());
    if whole < acknowledged || whole * RECORD as u64 != log.len() as u64 {
        let size = log.len();
        book.violated(format!(
            "R3: a log of {size} bytes has {whole} of {acknowledged} records"
        ));
    }
    for (page, least) in synced
        .into_iter()
        .enumerate()
        .filter(|(_, least)| *least > 0)
    {
        let found = pages.chunks(RECORD).nth(page).and_then(number_in);
        if found.is_none_or(|found| found < least || found > whole) {
            book.violated(format!(
                "R1: page {page} has {found:?}, after {least} and beside {whole} records"
            ));
        }
    }
    Ok(())
}

/// The records in the log, those that the data file implies, and those of which client 2 has heard.
fn extents(
    row: impl Fn(InodeId) -> Result<Option<InodeRow>, Damage>,
    files: [InodeId; 3],
) -> Option<[u64; 3]> {
    let [log, data, heard] = files.map(|file| Some(row(file).ok()??.size));
    Some([
        log? / RECORD as u64,
        data?.saturating_sub(GROWTH_AT + 1),
        heard?,
    ])
}

/// Takes a snapshot, while client 2 passes on each acknowledgement.
async fn snapshot(world: &World, dfs: &Dfs, files: [InodeId; 3]) -> Result<(), String> {
    let (acknowledged, is_taken) = (world.commits.acknowledged.get(), Cell::new(false));
    let hearing = async {
        while !is_taken.get() {
            let size = Some(world.commits.acknowledged.get());
            let _ = dfs
                .setattr(
                    files[2],
                    SetAttr {
                        size,
                        ..SetAttr::default()
                    },
                )
                .await;
        }
    };
    let taking = async {
        let taken = async {
            copies::admin()
                .await?
                .take_snapshot(within(PATIENCE))
                .await
                .map_err(|error| error.to_string())
        };
        let taken = taken.await;
        is_taken.set(true);
        taken?.map_err(|error| error.to_string())
    };
    join(hearing, taking).await.1?;
    let leader = world.masters.leader().ok_or("no leader")?;
    let read = &leader.reader.view_tables();
    let history = read
        .row::<SnapshotsRow>(())
        .expect("is readable")
        .unwrap_or_default();
    let snapshot = history
        .snapshots
        .last()
        .expect("has just been taken")
        .number;
    let [log, data, heard] =
        extents(|file| SnapshotView { read, snapshot }.row(file), files).expect("they are older");
    if log < acknowledged.max(data).max(heard) {
        world.book().violated(format!(
            "R2: a snapshot has {log} records of {acknowledged}, with data for {data}, and {heard} were heard of"
        ));
    }
    Ok(())
}

/// The main task of a client's machine.
pub(crate) async fn live(world: Rc<World>, number: usize) -> turmoil::Result {
    let (dfs, commits) = (world.connect(number).await, &world.commits);
    dfs.enable_write_behind();
    while !world.is_over() {
        let is_done = match (number, commits.files.get(), commits.errand.get()) {
            (1, None, _) => make_files(&dfs)
                .await
                .map(|files| commits.files.set(Some(files)))
                .is_ok(),
            (1, Some(files), _) => transact(&world, &dfs, files).await.is_ok(),
            (_, Some(files), Some(Errand::Read)) => verify(&world, &dfs, files).await.is_ok(),
            (_, Some(files), Some(Errand::Snapshot)) => snapshot(&world, &dfs, files).await.is_ok(),
            _ => {
                sleep(Duration::from_millis(10)).await;
                continue;
            }
        };
        match is_done {
            true if number == 2 => commits.errand.set(None),
            true => {}
            false => sleep(RESTART).await,
        }
    }
    let _ = dfs.shutdown(Duration::from_secs(100)).await;
    drop(dfs);
    world.client_is_done();
    std::future::pending().await
}

/// Checks the leader's present tables.
pub(crate) fn step(world: &World) {
    if let Some(files) = world.commits.files.get()
        && let Some(leader) = world.masters.leader()
        && let Some([log, data, _]) = extents(|file| leader.reader.view_tables().row(file), files)
        && data > log
    {
        world.book().violated(format!(
            "R2: the tables have data for {data} records, and {log} in the log"
        ));
    }
}

/// Verifies the files in the end.
pub(crate) async fn check(world: &World, dfs: &Dfs) {
    let files = world
        .commits
        .files
        .get()
        .expect("are made before the first fault");
    if let Err(error) = verify(world, dfs, files).await {
        world
            .book()
            .violated(format!("at the end, the database cannot be read: {error}"));
    }
    let late = world
        .masters
        .leader()
        .and_then(|leader| leader.reader.view_tables().row::<LateRow>(()).ok()?);
    if let Some((_, what)) = late.unwrap_or_default().folders.first()
        && !world.commits.may_have_stale_copy.get()
    {
        world
            .book()
            .violated(format!("R4: a lone writer has a conflict: {what}"));
    }
}

fn span(leader: &Leader) -> Option<RedoRow> {
    let (view, all) = (leader.reader.view_tables(), all::redo_blocks().prefix());
    view.page(all, 1, |_, row| row).expect("is readable").pop()
}

/// The minions of the redo block, once the log lacks an acknowledged record.
fn replicas_ahead(world: &World) -> Option<Vec<Place>> {
    let leader = world.masters.leader()?;
    let span = span(&leader)?;
    let [log, ..] = extents(
        |file| leader.reader.view_tables().row(file),
        world.commits.files.get()?,
    )?;
    let roster = leader.minions.roster.lock();
    let replicas = leader.reader.block(span.block).ok()??.replicas.into_iter();
    let hosts = replicas.filter_map(|(minion, _)| {
        roster
            .get(minion)?
            .registration
            .host
            .strip_prefix("host-")?
            .parse()
            .ok()
    });
    (log < world.commits.acknowledged.get()).then(|| hosts.map(Place::Minion).collect())
}

/// Strikes each group of machines once, in a random order, and each time at another step of a commit.
pub(crate) fn strike_all(run: &mut Run, faults: &mut Faults) -> Option<()> {
    let mut kinds = Vec::from_iter(0..12);
    while !kinds.is_empty() {
        let kind = kinds.swap_remove(below(kinds.len()));
        let is_ahead = |world: &World| replicas_ahead(world).is_some();
        run.until("no commit uses a redo block", RESUMES, is_ahead)?;
        let (world, replicas) = (Rc::clone(&run.world), replicas_ahead(&run.world)?);
        let leader = world.masters.leading()?.0;
        // A tick is shorter than a message takes, and these cover a few commits and their batch.
        run.throughout(Duration::from_millis(below(130) as u64), |_| None)?;
        let (replica, how) = (
            replicas[below(replicas.len())],
            [Crash::Power, Crash::PowerAtWorst][below(2)],
        );
        tracing::info!(target: "sim", kind, "a commit is struck");
        let saved = world.machine(WRITER).disk.list("").expect("is listed");
        if matches!(kind, 1 | 4..=7) && saved.iter().any(|name| name.ends_with(".unsent")) {
            world.commits.may_have_stale_copy.set(true);
        }
        match kind {
            0 => faults.stop_all(&mut run.sim, &[WRITER], Crash::Kill),
            1 => faults.stop_all(&mut run.sim, &[WRITER], how),
            2 => faults.stop_all(&mut run.sim, &[replica], how),
            3 => faults.stop_all(&mut run.sim, &[leader], how),
            4 => faults.stop_all(&mut run.sim, &[WRITER, replica], how),
            5 => faults.stop_all(&mut run.sim, &[WRITER, replica, leader], how),
            6 => {
                faults.stop_all(&mut run.sim, &world.places(), how);
                faults.start_all_but(&mut run.sim, &[WRITER]);
            }
            7 => {
                faults.stop_all(&mut run.sim, &world.places(), how);
                faults.start_all_but(&mut run.sim, &[&[WRITER], &replicas[1..]].concat());
                let is_replayed = |leader: Arc<Leader>| span(&leader).is_none();
                run.until("one replica is not enough for a replay", RESUMES, |world| {
                    world.masters.leader().is_some_and(is_replayed)
                })?;
                // An older block may have no copy on that minion.
                faults.start_all_but(&mut run.sim, &[WRITER]);
            }
            8 => faults.cut_off(&mut run.sim, WRITER, world.masters.places()),
            9 => faults.cut_off(&mut run.sim, WRITER, world.places()),
            10 => faults.cut_off(&mut run.sim, WRITER, vec![replica]),
            _ => {}
        }
        if kind == 0 && below(2) == 0 {
            faults.start_all_but(&mut run.sim, &[]);
        }
        // A replay must also survive the dormancy of the session, and the sealing of its blocks.
        let longest = if run.sim.is_host_running(WRITER.name()) {
            3_000
        } else {
            40_000
        };
        let pause = [0, 0, 300, longest][below(4)];
        run.throughout(Duration::from_millis(pause), |_| None)?;
        let errand =
            [Errand::Read, Errand::Snapshot][usize::from(kind == 11 || kind == 1 && below(2) == 0)];
        world.commits.errand.set(Some(errand));
        run.until("client 2 still waits", RESUMES, |world| {
            world.commits.errand.get().is_none()
        })?;
        faults.start_all_but(&mut run.sim, &[]);
    }
    Some(())
}
