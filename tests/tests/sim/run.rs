//! Drives one simulation run: faults under load, then a fault-free phase in which the cluster must
//! recover.

use crate::{
    client::Client,
    faults::Faults,
    invariants::{copies, delivery, leftovers, promises, sessions::Ended, snapshots, tables},
    machine, masters,
    network::Simulated,
    shared,
    world::{Place, World},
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
/// The simulation's time step.
const TICK: Duration = Duration::from_millis(2);
/// The interval between audits of the master's tables.
const TABLES_EVERY: Duration = Duration::from_secs(2);
const MINIONS: usize = 4;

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
pub(crate) fn run(masters: usize, is_shared: bool) -> Report {
    watch_panics();
    Run::new(masters, is_shared).finish()
}

fn watch_panics() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
        before(panic);
    }));
}

struct Run {
    world: Rc<World>,
    sim: turmoil::Sim<'static>,
    ended: Ended,
}

impl Run {
    fn new(masters: usize, is_shared: bool) -> Run {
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
        let world = World::new(masters, MINIONS, is_shared);
        for number in 1..=masters {
            let of = Rc::clone(&world);
            sim.host(Place::Master(number).name(), move || {
                masters::live(Rc::clone(&of), number)
            });
        }
        for number in 1..=MINIONS {
            let of = Rc::clone(&world);
            sim.host(Place::Minion(number).name(), move || {
                Rc::clone(&of).minion(number)
            });
        }
        for number in 1..=world.clients() {
            let of = Rc::clone(&world);
            sim.host(Place::Client(number).name(), move || {
                let world = Rc::clone(&of);
                async move {
                    match is_shared {
                        true => shared::live(world, number).await,
                        false => Client::live(world, number).await,
                    }
                }
            });
        }
        Run {
            world,
            sim,
            ended: Ended::default(),
        }
    }

    /// Advances one tick. Returns whether the run is still free of violations.
    fn step(&mut self) -> bool {
        self.world.set_elapsed(self.sim.elapsed());
        if let Err(error) = self.sim.step() {
            self.world.book().violated(format!("a host ended: {error}"));
        }
        let now = self.sim.elapsed();
        if now.subsec_millis() % 100 == 0 {
            self.ended.step(&self.world);
        }
        if now.as_millis().is_multiple_of(TABLES_EVERY.as_millis()) {
            tables::step(&self.world);
        }
        for panic in PANICS.take() {
            self.world
                .book()
                .violated(format!("a task panicked: {panic}"));
        }
        self.world.book().violations.is_empty()
    }

    /// Steps until a condition holds. Returns false on a violation or after `limit`.
    fn until(&mut self, what: &str, limit: Duration, is: impl Fn(&World) -> bool) -> bool {
        let end = self.sim.elapsed() + limit;
        while !is(&self.world) {
            if self.sim.elapsed() > end {
                let wrong = format!("{what} after {limit:?} without a fault");
                self.world.book().violated(wrong);
            }
            if !self.step() {
                return false;
            }
        }
        true
    }

    fn finish(mut self) -> Report {
        let mut faults = Faults::new(Rc::clone(&self.world), MINIONS);
        let mut well = true;
        while well && self.sim.elapsed() < faults.duration() {
            faults.step(&mut self.sim);
            well = self.step();
        }
        faults.stop(&mut self.sim);
        self.world.end();
        let well = well
            && self.until("clients still run", CLIENTS_END, World::clients_are_done)
            && self.recover();
        let checked = self.world.registers().check();
        if let Err(wrong) = checked {
            self.world.book().violated(wrong);
        }
        debug_assert!(well || !self.world.book().violations.is_empty());
        let disks: u64 = self.world.machines.iter().map(|m| m.disk.changes()).sum();
        let book = self.world.book();
        Report {
            violations: [&book.late_violations[..], &book.violations].concat(),
            digest: book.digest ^ disks,
            answers: book.answers,
            errors: book.errors,
            faults: faults.struck,
            elapsed: self.sim.elapsed(),
        }
    }

    fn recover(&mut self) -> bool {
        let recovered = Rc::new(Cell::new(false));
        let verifier = Place::Client(self.world.clients() + 1).name();
        let (world, done) = (Rc::clone(&self.world), Rc::clone(&recovered));
        self.sim.host(verifier, move || {
            let (world, done) = (Rc::clone(&world), Rc::clone(&done));
            async move {
                look(&world).await;
                done.set(true);
                std::future::pending::<()>().await;
                Ok(())
            }
        });
        self.until("not recovered", RECOVERY + RECOVERY, |_| recovered.get())
    }
}

/// Waits until the cluster reports recovery, then verifies the invariants.
async fn look(world: &Rc<World>) {
    let begun = world.elapsed();
    // Reading all replicas exposes unread rot and triggers its repair.
    while let Err(error) = copies::look_at_all(MINIONS).await {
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
                .unwrap_or_else(|| copies::wants(&status, MINIONS)),
            Err(error) => error,
        };
        let wants = match wants.is_empty() {
            true => leftovers::look(world, MINIONS)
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
    if world.is_shared {
        shared::check(world, &dfs).await;
    } else {
        promises::check(world, &dfs).await;
        delivery::check(world, &dfs).await;
    }
    if let Err(wrong) = copies::check(MINIONS).await {
        world.book().violated(wrong);
    }
    if let Err(wrong) = snapshots::check(world, MINIONS).await {
        world.book().violated(format!("the snapshots: {wrong}"));
    }
    tables::check(world).await;
}
