//! Ages an image and some logs for months under the default retention, with a new mount each day.
//!
//! Each day is a jump of all clocks. Machines lose their power during gathers. The files must keep their
//! bytes, the cluster must stop growing, and the files must be in order soon after their last write.

use crate::{
    book::below,
    client::{CALLER, name, read},
    invariants::{copies, snapshots},
    run::Run,
    world::{Place, World},
};
use dfs_client::{Dfs, Error, OpenFile, OpenHow};
use dfs_host::disk::Crash;
use dfs_meta::{
    reader::{Runs, Stretch},
    tables::{
        key::{KeyRange, all},
        txn::{Direction, Read},
    },
};
use dfs_proto::{attr::SetAttr, id::InodeId, name::Name};
use std::{cell::Cell, ops::ControlFlow, rc::Rc, sync::Arc, time::Duration};

const REST_OF_DAY: Duration = Duration::from_secs(19 * 3600);
const MINUTE: Duration = Duration::from_secs(60);
/// The simulated time for a day's gather, and for an election.
const UPKEEP: Duration = Duration::from_secs(4);
/// A little more than a tick of the leader.
const TICK: Duration = Duration::from_millis(520);
const PATIENCE: Duration = Duration::from_secs(120);
const PAGE: usize = 4096;
const PAGES: usize = 256;
const FILES: [&str; 3] = ["image", "log", "other log"];
/// The days after which the first snapshots have expired. Each log is emptied twice in them.
const PERIOD: usize = 16;
/// The most rows and bytes at rest, at any age. They cover the snapshots' own rows, and three copies of the files.
const AT_REST: [u64; 2] = [300, 5_000_000];

/// The day whose work is not done yet.
type Next = Rc<Cell<Option<usize>>>;

/// Runs an odd number of periods of writes, and one at rest.
pub(crate) fn live(run: &mut Run, periods: usize) -> Option<()> {
    let (next, mut sums, mut cuts) = (Next::default(), vec![[0; 4]; periods], 0);
    // Each further host would slow every step of the simulation.
    let user = user(Rc::clone(&run.world), Rc::clone(&next), periods * PERIOD);
    run.sim.client("user", user);
    for day in 0..(periods + 1) * PERIOD + 3 {
        let rested = day.checked_sub(periods * PERIOD);
        next.set(Some(day));
        run.until("the user works", PATIENCE, |_| next.get().is_none())?;
        pass(run, REST_OF_DAY)?;
        cuts += usize::from(upkeep(run, rested.is_none() && below(3) == 0)?);
        let (sizes, layouts) = (sizes(&run.world), layouts(&run.world));
        tracing::info!(target: "sim", day, ?sizes, ?layouts, "rows, blocks, bytes and extents");
        if let Some(sum) = sums.get_mut(day / PERIOD) {
            *sum = std::array::from_fn(|at| sum[at] + sizes[at]);
        }
        let is_late = |(runs, extents): &(usize, usize)| {
            rested >= Some(1) && *runs > 16 || rested > Some(PERIOD + 1) && *extents > 17
        };
        if layouts.iter().any(is_late) {
            (run.world.book()).violated(format!("day {day}: runs and extents are {layouts:?}"));
        }
    }
    let [rows, _, bytes, _] = sizes(&run.world);
    if rows > AT_REST[0] || bytes > AT_REST[1] {
        (run.world.book()).violated(format!("{rows} rows and {bytes} bytes remain at rest"));
    }
    // A period's sizes depend on the days on which a gather has failed, so this compares two halves.
    // Steady growth would give at least five thirds.
    let (early, late) = sums[1..].split_at(periods / 2);
    let total = |half: &[[u64; 4]], at: usize| half.iter().map(|sum| sum[at]).sum::<u64>();
    let grows = |(at, quarters): (usize, u64)| total(late, at) * 4 > total(early, at) * quarters;
    if (0..).zip([5, 5, 5, 6]).any(grows) || cuts == 0 {
        let wrong = format!("rows, blocks, bytes and extents after {cuts} cuts: {sums:?}");
        run.world.book().violated(wrong);
    }
    run.errand("the verifier", PATIENCE, async |world| {
        let checked = copies::check(world.minions()).await;
        if let Err(wrong) = checked.and(snapshots::check(&world, world.minions()).await) {
            world.book().violated(wrong);
        }
    })
}

/// Moves all clocks, and waits for a tick of the leader.
fn pass(run: &mut Run, time: Duration) -> Option<()> {
    (run.world.machines.iter()).for_each(|one| one.clock.skip(time));
    run.throughout(TICK, |_| None)
}

/// Works once on each day, and writes on so many.
async fn user(world: Rc<World>, next: Next, days: usize) -> turmoil::Result {
    let mut contents = Default::default();
    loop {
        if let Some(day) = next.get() {
            if let Err(error) = work(&world, &mut contents, (day < days).then_some(day)).await {
                world.book().violated(format!("day {day}: {error}"));
            }
            next.set(None);
        }
        tokio::time::sleep(TICK / 10).await;
    }
}

/// Compares the files with `all` their contents. On a `day` of writes it then changes both.
async fn work(world: &World, all: &mut [Vec<u8>; 3], day: Option<usize>) -> Result<(), Error> {
    let dfs = world.connect(world.clients() + 1).await;
    let mut files = Vec::new();
    for (at, (text, content)) in FILES.into_iter().zip(&mut *all).enumerate() {
        let is_rotated = at > 0 && day.is_some_and(|day| day > 0 && day % (PERIOD / 2) == 0);
        if is_rotated {
            dfs.unlink(InodeId::ROOT, &name(text)).await?;
            content.clear();
        }
        let file = open(&dfs, &name(text), day == Some(0) || is_rotated).await?;
        if read(&file, 0, 2 * PAGES * PAGE).await? != *content {
            world.book().violated(format!("{text} has wrong bytes"));
        }
        files.push(file);
    }
    for step in day.map_or(0..0, |_| 0..100) {
        let (which, at, len) = match step % 5 {
            _ if all[0].is_empty() => (0, 0, PAGES * PAGE),
            log @ (1 | 2) => (log, all[log].len(), 1000),
            _ => (0, below(PAGES) * PAGE, PAGE),
        };
        let content = &mut all[which];
        content.resize(content.len().max(at + len), 0);
        dfs_tests::pattern::fill(crate::machine::roll(), 0, &mut content[at..at + len]);
        (files[which].write(Some(at as u64), &content[at..at + len], false)).await?;
        files[which].fsync().await?;
    }
    files.iter().for_each(|file| file.release());
    // Only later snapshots expire earlier ones, so the cluster needs other changes, as a used one has.
    for hour in 0..5 {
        let set = SetAttr {
            mode: Some(0o750 + hour),
            ..SetAttr::default()
        };
        dfs.setattr(InodeId::ROOT, set).await?;
        world
            .machines
            .iter()
            .for_each(|one| one.clock.skip(60 * MINUTE));
        tokio::time::sleep(TICK).await;
    }
    dfs.shutdown(PATIENCE).await?;
    world.journals.borrow_mut().remove(&(world.clients() + 1));
    Ok(())
}

async fn open(dfs: &Dfs, name: &Name, is_new: bool) -> Result<Arc<OpenFile>, Error> {
    if is_new {
        return Ok(dfs.create(InodeId::ROOT, name, 0o644, CALLER).await?.1);
    }
    let inode = dfs.lookup(InodeId::ROOT, name).await?.inode;
    Ok(dfs.open(inode, OpenHow::default()).await?.file)
}

/// Lets the daemons work. Returns whether it has cut a machine's power during a gather.
fn upkeep(run: &mut Run, cuts: bool) -> Option<bool> {
    let gathers = |world: &World| {
        (world.masters.leader()).is_some_and(|leader| leader.repair.jobs.lock().gathers() > 0)
    };
    // The next jump of the clocks would abandon a running gather, which a real night does not.
    let end = Cell::new(run.world.elapsed() + UPKEEP);
    run.until("the day lasts", PATIENCE, |world| {
        if gathers(world) {
            end.set(end.get().max(world.elapsed() + TICK * 3));
        }
        world.elapsed() >= end.get() || cuts && gathers(world)
    })?;
    let is_cut = cuts && gathers(&run.world);
    if is_cut {
        run.throughout(Duration::from_millis(below(1500) as u64), |_| None)?;
        let mut places = run.world.places();
        places.retain(|place| !matches!(place, Place::Client(_)));
        // One machine, or all of them.
        let one = places.get(below(places.len() + 2)).copied();
        places.retain(|place| one.is_none_or(|one| one == *place));
        for place in places {
            run.sim.crash(place.name());
            run.world.crash(place, Crash::Power);
            run.sim.bounce(place.name());
        }
        run.throughout(UPKEEP, |_| None)?;
    }
    // The grace of the garbage.
    pass(run, MINUTE)?;
    run.until("no master leads", PATIENCE, |world| {
        world.masters.leader().is_some()
    })?;
    Some(is_cut)
}

/// The rows of files and blocks, the blocks, the minions' bytes, and the present extents.
fn sizes(world: &World) -> [u64; 4] {
    let view = world.masters.leader().expect("leads").reader.view_tables();
    let count = |range: KeyRange| {
        let mut rows = 0;
        let visited = view.visit(&range, Direction::Up, &mut |key, _| {
            // The event log has its own bound.
            rows += u64::from(key[0] != b'e');
            Ok(ControlFlow::Continue(()))
        });
        visited.map(|()| rows).expect("reads")
    };
    let leader = world.masters.leader().expect("leads");
    let roster = leader.minions.roster.lock();
    let bytes = roster.iter().map(|(_, one)| one.room() - one.free()).sum();
    let [blocks, extents] = [all::blocks(), all::every_extent()].map(|all| count(all.prefix()));
    [count(KeyRange::all()), blocks, bytes, extents]
}

/// The runs and the extents of each file.
fn layouts(world: &World) -> [(usize, usize); 3] {
    let reader = world.masters.leader().expect("leads").reader.clone();
    FILES.map(|text| {
        let inode = reader
            .lookup(InodeId::ROOT, &name(text))
            .expect("exists")
            .answer
            .inode;
        let runs = Runs::of(&reader.view_tables(), Stretch::around(inode, 0)).expect("reads");
        (runs.runs.len(), runs.extents)
    })
}
