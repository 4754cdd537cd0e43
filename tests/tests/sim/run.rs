//! Drives one simulation run: faults under load, then a fault-free phase in which the cluster must
//! recover. A group of masters must then work beside one half failure, and keep its margin.

use crate::{
    book::below,
    client::Client,
    commits,
    distance::{self, Distance},
    faults::Faults,
    invariants::{
        copies, delivery, leftovers, promises, sessions::Ended, snapshots, stripes, tables,
    },
    losses::{self, Loss},
    machine, margin, masters,
    network::Simulated,
    progress,
    scenarios::Scenario,
    shared, tenants,
    world::{Kind, Place, World},
    years,
};
use std::{
    cell::{Cell, RefCell},
    fmt,
    rc::Rc,
    time::Duration,
};

/// Timeout for the clients to finish after the fault phase.
const CLIENTS_END: Duration = Duration::from_secs(240);
/// Timeout for full recovery after the clients finish.
const RECOVERY: Duration = Duration::from_secs(400);
/// The time for which the clients work across slow links.
const SLOW_FOR: Duration = Duration::from_secs(120);
/// The simulation's time step.
const TICK: Duration = Duration::from_millis(2);
/// The interval between audits of the master's tables.
const TABLES_EVERY: Duration = Duration::from_secs(2);
/// The numbers of minions in a storm, of which the seed picks one. A scenario has the first.
const MINIONS: [usize; 6] = [4, 4, 4, 3, 6, 10];

thread_local! {
    /// Panics in this run's tasks, most of which are never joined.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// The result of a run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Report {
    /// The invariant violations found.
    pub(crate) violations: Vec<String>,
    /// A digest of all client results and all disks.
    pub(crate) digest: u64,
    /// The number of completed client operations.
    pub(crate) answers: u64,
    /// The number of those that failed.
    pub(crate) errors: u64,
    /// The number of faults injected.
    pub(crate) faults: u64,
    /// The simulated time until recovery.
    pub(crate) elapsed: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} faults, {} answers, {} of them errors, over after {:.1} s, digest {:016x}",
            self.faults,
            self.answers,
            self.errors,
            self.elapsed.as_secs_f64(),
            self.digest
        )
    }
}

/// Runs the simulation. Call it at most once, on a simulating thread.
pub(crate) fn run(seed: u64, masters: usize, kind: Kind) -> Report {
    watch_panics();
    let minions = MINIONS[usize::try_from(seed / 4 % 6).expect("is small")];
    let mut run = Run::new(masters, minions, kind);
    if seed.is_multiple_of(3) {
        // The masters' reads of stored rows are interrupted, and wait for the disk (M21).
        dfs_host::paging::simulate(|| machine::roll().is_multiple_of(8));
    }
    let mut faults = Faults::new(Rc::clone(&run.world), minions);
    run.sim
        .client("administrator", stripes::administer(Rc::clone(&run.world)));
    let ended = match kind {
        Kind::Slow => run.slow_down(&mut faults.struck),
        _ => run.storm(&mut faults),
    };
    let loss = Loss::ALL.get(usize::try_from(seed % 5).expect("is small"));
    let ended = ended
        .and_then(|()| loss.map_or(Some(()), |loss| losses::suffer(&mut run, *loss).map(drop)));
    run.report(ended, faults.struck)
}

/// Like [`run`], with a scenario in place of the storm.
pub(crate) fn run_directed(scenario: Scenario) -> Report {
    watch_panics();
    let mut run = Run::new(3, MINIONS[0], Kind::Separate);
    let ended = run.follow(scenario);
    run.report(ended, 1)
}

/// Like [`run`], with the database and the faults of [`commits`].
pub(crate) fn run_commits(seed: u64) -> Report {
    watch_panics();
    let minions = MINIONS[usize::try_from(seed % 5).expect("is small")];
    let mut run = Run::new(3, minions, Kind::Commits);
    let mut faults = Faults::new(Rc::clone(&run.world), minions);
    let ended = commits::strike_all(&mut run, &mut faults).and_then(|()| run.finish());
    run.report(ended, faults.struck)
}

/// Like [`run`], with only a loss of data, which must cost some files.
pub(crate) fn run_loss(loss: Loss, is_coded: bool) -> Report {
    watch_panics();
    let mut run = Run::new(3, if is_coded { 6 } else { MINIONS[0] }, Kind::Separate);
    run.world.end();
    let ended = run.start_work().and_then(|()| {
        if is_coded {
            run.errand("the administrator", RECOVERY, async |_| {
                losses::code_all().await
            })?;
        }
        if losses::suffer(&mut run, loss)? == 0 {
            run.world.book().violated("no file was lost".to_owned());
        }
        Some(())
    });
    run.report(ended, 1)
}

/// Like [`run`], with the months of [`years`] in place of the storm.
pub(crate) fn run_years(seed: u64, periods: usize) -> Report {
    watch_panics();
    let minions = MINIONS[usize::try_from(seed / 4 % 6).expect("is small")];
    let mut run = Run::new(3, minions, Kind::Separate);
    run.world.masters.retains_long.set(true);
    run.world.end();
    let ended = run.until("clients still run", CLIENTS_END, World::clients_are_done);
    let ended = ended.and_then(|()| years::live(&mut run, periods));
    run.report(ended, 1)
}

/// The main task of a machine.
async fn live(world: Rc<World>, place: Place) -> turmoil::Result {
    machine::enter(&place.name());
    match place {
        Place::Master(_) | Place::Clone => masters::live(world, place).await,
        Place::Minion(number) => world.minion(number).await,
        Place::Client(number) if world.progress.is_on.get() => progress::live(world, number).await,
        Place::Client(number) if world.has_database => commits::live(world, number).await,
        Place::Client(number) if world.has_volume => tenants::live(world, number).await,
        Place::Client(number) if world.is_shared => shared::live(world, number).await,
        Place::Client(number) => Client::live(world, number).await,
    }
}

fn watch_panics() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
        before(panic);
    }));
}

/// A running simulation. Its steps return `None` after a violation.
pub(crate) struct Run {
    pub(crate) world: Rc<World>,
    pub(crate) sim: turmoil::Sim<'static>,
    ended: Ended,
    /// Whether data is destroyed on purpose, so that blocks and ended sessions may be lost.
    pub(crate) is_losing: bool,
}

impl Run {
    fn new(masters: usize, minions: usize, kind: Kind) -> Run {
        dfs_host::threads::simulate(machine::disk_latency);
        dfs_proto::wire::simulate(Rc::new(Simulated));
        let mut sim = turmoil::Builder::new()
            .rng_seed(machine::roll())
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(1 << 20))
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::from_millis(3))
            .tcp_capacity(1 << 16)
            .build();
        let world = World::new(masters, minions, kind);
        for place in world.places() {
            let world = Rc::clone(&world);
            sim.host(place.name(), move || live(Rc::clone(&world), place));
        }
        Run {
            world,
            sim,
            ended: Ended::default(),
            is_losing: false,
        }
    }

    /// Advances one tick.
    fn step(&mut self) -> Option<()> {
        self.world.set_elapsed(self.sim.elapsed());
        if let Err(error) = self.sim.step() {
            self.world.book().violated(format!("a host ended: {error}"));
        }
        let now = self.sim.elapsed();
        if now.subsec_millis() % 100 == 0 && !self.is_losing {
            self.ended.step(&self.world);
            if self.world.masters.has_admitted_clone() {
                self.world
                    .book()
                    .violated("a clone has displaced its original".to_owned());
            }
        }
        if now.as_millis().is_multiple_of(TABLES_EVERY.as_millis()) {
            tables::step(&self.world);
            if !self.is_losing {
                stripes::step(&self.world);
            }
        }
        commits::step(&self.world);
        for panic in PANICS.take() {
            self.world
                .book()
                .violated(format!("a task panicked: {panic}"));
        }
        self.world.book().violations.is_empty().then_some(())
    }

    /// Steps until a condition holds. Exceeding `limit` is a violation.
    pub(crate) fn until(
        &mut self,
        what: &str,
        limit: Duration,
        is: impl Fn(&World) -> bool,
    ) -> Option<()> {
        let end = self.sim.elapsed() + limit;
        while !is(&self.world) {
            if self.sim.elapsed() > end {
                let wrong = format!("{what} after {limit:?} without a fault");
                self.world.book().violated(wrong);
            }
            self.step()?;
        }
        Some(())
    }

    /// Steps for `length`. `wrong` names a violation, if there is one.
    pub(crate) fn throughout(
        &mut self,
        length: Duration,
        mut wrong: impl FnMut(&World) -> Option<String>,
    ) -> Option<()> {
        let end = self.sim.elapsed() + length;
        while self.sim.elapsed() < end {
            if let Some(wrong) = wrong(&self.world) {
                self.world.book().violated(wrong);
            }
            self.step()?;
        }
        Some(())
    }

    /// Runs `work` to its end on a new host, which no fault strikes.
    pub(crate) fn errand(
        &mut self,
        name: &str,
        limit: Duration,
        work: impl AsyncFnOnce(Rc<World>) + 'static,
    ) -> Option<()> {
        let is_done = Rc::new(Cell::new(false));
        let (world, done) = (Rc::clone(&self.world), Rc::clone(&is_done));
        self.sim.client(name, async move {
            work(world).await;
            done.set(true);
            Ok(())
        });
        self.until(&format!("{name} still runs"), limit, |_| is_done.get())
    }

    fn storm(&mut self, faults: &mut Faults) -> Option<()> {
        while self.sim.elapsed() < faults.duration() {
            faults.step(&mut self.sim);
            self.step()?;
        }
        faults.stop(&mut self.sim);
        self.finish()?;
        if self.world.masters.are_group() {
            self.follow(|run| {
                run.endure(run.draw_half())?;
                run.work(1)?;
                margin::check_any(run)
            })?;
        }
        Some(())
    }

    /// Changes the clients' links at random, and counts the changes. The last ones stay to the end.
    fn slow_down(&mut self, changes: &mut u64) -> Option<()> {
        while self.sim.elapsed() < SLOW_FOR {
            let client = Place::Client(1 + below(self.world.clients()));
            let link = (below(5) > 0).then(Distance::draw);
            tracing::info!(target: "sim", ?client, ?link, "link changed");
            distance::set(self.sim.lookup(client.name()), link);
            *changes += 1;
            self.throughout(Duration::from_millis(below(15_000) as u64), |_| None)?;
        }
        self.finish()
    }

    /// Stops the clients, and verifies the recovered cluster.
    fn finish(&mut self) -> Option<()> {
        self.world.end();
        self.until("clients still run", CLIENTS_END, World::clients_are_done)?;
        self.errand("the verifier", 2 * RECOVERY, async |world| {
            look(&world).await
        })
    }

    fn follow(&mut self, scenario: Scenario) -> Option<()> {
        self.world.end();
        self.start_work()?;
        scenario(self)?;
        self.work(1)?;
        self.verify_synced()
    }

    fn report(self, ended: Option<()>, faults: u64) -> Report {
        let checked = self.world.registers().check();
        if let Err(wrong) = checked {
            self.world.book().violated(wrong);
        }
        assert!(ended.is_some() || !self.world.book().violations.is_empty());
        let disks: u64 = self
            .world
            .machines
            .iter()
            .flat_map(|m| m.disks())
            .map(|disk| disk.changes())
            .sum();
        let book = self.world.book();
        Report {
            violations: [&book.late_violations[..], &book.violations].concat(),
            digest: book.digest ^ disks,
            answers: book.answers,
            errors: book.errors,
            faults,
            elapsed: self.sim.elapsed(),
        }
    }
}

/// Waits until the cluster reports recovery, then verifies the invariants.
async fn look(world: &Rc<World>) {
    let (begun, minions) = (world.elapsed(), world.minions());
    // Reading all replicas exposes unread rot and triggers its repair.
    while let Err(error) = copies::look_at_all(minions).await {
        tracing::debug!(target: "sim", error, "cannot read all replicas yet");
        if world.elapsed() > begun + RECOVERY {
            return world
                .book()
                .violated(format!("replicas cannot be read: {error}"));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let wants = match copies::status().await {
            Ok(status) => world
                .masters
                .wants()
                .unwrap_or_else(|| copies::wants(&status, minions)),
            Err(error) => error,
        };
        let wants = match wants.is_empty() {
            true => leftovers::look(world, minions)
                .await
                .unwrap_or_else(|error| error),
            false => wants,
        };
        if wants.is_empty() {
            break;
        }
        tracing::debug!(target: "sim", wants, "not recovered yet");
        if world.elapsed() > begun + RECOVERY {
            let short = copies::short().await;
            let wrong = format!("not recovered: {wants}; under-replicated blocks: {short:?}");
            return world.book().violated(wrong);
        }
    }
    let dfs = world.connect(world.clients() + 1).await;
    if world.has_database {
        commits::check(world, &dfs).await;
    } else if world.has_volume {
        tenants::check(world, &dfs).await;
    } else if world.is_shared {
        shared::check(world, &dfs).await;
    } else {
        promises::check(world, &dfs).await;
        delivery::check(world, &dfs).await;
    }
    if let Err(wrong) = copies::check(minions).await {
        world.book().violated(wrong);
    }
    if let Err(wrong) = snapshots::check(world, minions).await {
        world.book().violated(format!("the snapshots: {wrong}"));
    }
    tables::check(world).await;
}
