//! Injects seeded faults into the simulation and schedules the end of each.
//!
//! One minion per run is the victim: only its disk rots, fails or loses synced data. All
//! acknowledged data has another replica, so none may be lost. No cluster could survive more than
//! that without loss.
//!
//! One run in four has only outages: long partitions, dead minions and full disks. These strike just
//! after a client has deferred a change. No machine loses power, so every such change must arrive.
//!
//! A run in the shared tree mostly cuts off a client with unsent changes, which may also crash.

mod directed;
mod past;

use crate::{
    book::below,
    distance::{self, Distance},
    halves::Half,
    machine,
    masters::{self, Image},
    network::{self, SILENCE},
    world::{DISK_BYTES, Place, World},
};
use dfs_host::disk::{Crash, Disk, Fault};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};
use turmoil::Sim;

/// The duration of the fault phase, in a run with crashes and in one with outages.
const STORM: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(140));
/// The duration of the fault phase in the shared tree.
const SHARED_STORM: Duration = Duration::from_secs(110);
/// The maximum time between faults.
const PAUSE_MS: usize = 3500;
/// The maximum message delay on a healthy link.
const LATENCY: Duration = Duration::from_millis(3);

#[derive(Clone, Debug)]
enum Undo {
    Start(Place),
    /// Ends the partition between two machines.
    Join(Place, Place),
    /// Resets the streams of a partition that has outlasted the TCP timeout.
    Cut(Place, Place),
    RestoreLatency(Place, Place),
    RestoreLink(Place),
    RepairDisk(Place),
    EmptyDisk(Place, Duration),
    SpeedDisks,
    SetClock(Place),
    StopClone,
}

/// The faults of one run.
pub(crate) struct Faults {
    world: Rc<World>,
    victim: Place,
    next: Duration,
    undo: Vec<(Duration, Undo)>,
    down: BTreeSet<Place>,
    /// Machines without power. Their peers get no stream reset.
    dark: BTreeSet<Place>,
    /// Partitioned pairs, each with its number of active partitions.
    parted: BTreeMap<(Place, Place), usize>,
    /// The crashes that are scheduled within a client's absence.
    crashes: Vec<(Duration, Place, Crash)>,
    images: Vec<Image>,
    /// Whether a rollback or a clone waits for a settled group.
    is_past_due: bool,
    /// The number of faults injected.
    pub(crate) struck: u64,
}

fn ms(most: usize) -> Duration {
    Duration::from_millis(below(most) as u64)
}

impl Faults {
    /// Picks the victim. No fault is active yet.
    pub(crate) fn new(world: Rc<World>, minions: usize) -> Faults {
        Faults {
            world,
            victim: Place::Minion(1 + below(minions)),
            next: Duration::from_secs(3),
            undo: Vec::new(),
            down: BTreeSet::new(),
            dark: BTreeSet::new(),
            parted: BTreeMap::new(),
            crashes: Vec::new(),
            images: Vec::new(),
            is_past_due: false,
            struck: 0,
        }
    }

    /// The duration of the fault phase.
    pub(crate) fn duration(&self) -> Duration {
        if self.world.is_shared {
            SHARED_STORM
        } else if self.world.has_outages {
            STORM.1
        } else {
            STORM.0
        }
    }

    /// Starts and ends the faults that are due.
    pub(crate) fn step(&mut self, sim: &mut Sim<'_>) {
        let now = self.world.elapsed();
        let (due, later) = self.undo.drain(..).partition(|(at, _)| *at <= now);
        self.undo = later;
        for (_, undo) in Vec::into_iter(due) {
            self.end(sim, undo);
        }
        if self.world.was_promised() {
            self.cut_all(sim, Crash::PowerAtWorst);
        }
        if let Some(due) = self.crashes.iter().position(|(at, ..)| *at <= now) {
            let (_, place, how) = self.crashes.swap_remove(due);
            self.take_down(sim, place, how);
        }
        self.step_past(sim);
        let unsent = self.world.take_unsent();
        if self.world.is_shared {
            if let Some(client) = unsent.filter(|_| now >= self.next) {
                self.struck += 1;
                self.interrupt(sim, client);
            }
        } else if self.world.has_outages {
            if let Some(client) = unsent.filter(|_| now >= self.next && below(2) == 0) {
                let length = [ms(5_000), ms(20_000), ms(45_000), ms(120_000)][below(4)];
                // Half of the outages overlap with the next.
                self.next = now + [length / 2, length][below(2)] + ms(PAUSE_MS);
                self.struck += 1;
                self.begin_outage(sim, client, length);
            }
        } else if now >= self.next {
            self.next = now + ms(PAUSE_MS);
            self.struck += 1;
            self.strike(sim);
        }
    }

    /// Ends all active faults.
    pub(crate) fn stop(&mut self, sim: &mut Sim<'_>) {
        for (_, undo) in std::mem::take(&mut self.undo) {
            self.end(sim, undo);
        }
        // A restart returns a failed disk to service.
        self.kill(sim, self.victim, Crash::Kill);
        self.end(sim, Undo::RepairDisk(self.victim));
        self.end(sim, Undo::Start(self.victim));
    }

    fn any(&self) -> Place {
        // The last machine is reserved for the final verifier.
        let machines = &self.world.machines;
        machines[below(machines.len() - 1)].place
    }

    fn later(&mut self, after: Duration, undo: Undo) {
        self.undo.push((self.world.elapsed() + after, undo));
    }

    fn strike(&mut self, sim: &mut Sim<'_>) {
        let place = [self.any(), self.world.masters.any()][usize::from(below(5) == 0)];
        match below(135) {
            0..=3 if self.may_lose_folder(place) => {
                self.take_down(sim, place, Crash::Kill);
                masters::empty(&self.world, place);
            }
            0..=18 => self.take_down(sim, place, Crash::Kill),
            19..=26 => self.take_down(sim, place, Crash::Power),
            27..=30 => self.take_down(sim, place, Crash::PowerAtWorst),
            31..=33 => self.cut_all(sim, Crash::Power),
            34..=42 => self.await_promise(),
            43..=72 => self.part(sim, place),
            73..=79 if matches!(place, Place::Client(_)) => self.narrow(sim, place),
            73..=79 => self.slow(sim, place),
            80..=87 => self.rot(),
            88..=93 => self.break_disk(),
            94..=96 => self.break_disk_of_master(),
            97..=99 => self.step_clock(place),
            100..=109 => self.fail_by_half(sim, place),
            110..=119 => self.fail_by_half(sim, self.world.masters.any()),
            120..=123 => {
                let (master, length) = (self.world.masters.any(), ms(20_000));
                self.world.trouble_for(master, length);
                self.fill(master, 0, length);
            }
            _ => {
                self.is_past_due = true;
                self.strike(sim);
            }
        }
    }

    fn fail_by_half(&mut self, sim: &Sim<'_>, place: Place) {
        let left = self.duration().saturating_sub(self.world.elapsed());
        let length = ms([6_000, 20_000, 45_000][below(3)]).min(left);
        Half::draw(place, self.other(place)).begin(&self.world, sim, length);
    }

    /// Strikes a client of the shared tree that has unsent changes.
    fn interrupt(&mut self, sim: &mut Sim<'_>, client: Place) {
        let now = self.world.elapsed();
        let length = Duration::from_secs(3) + ms([12_000, 20_000, 42_000][below(3)]);
        self.next = now + ms(PAUSE_MS);
        if let Place::Client(number) = client {
            self.world
                .shared()
                .contest((below(4) > 0).then_some(number));
        }
        match below(6) {
            0 => self.fail_by_half(sim, self.world.masters.any()),
            1 | 2 => self.is_past_due = true,
            _ => {}
        }
        match below(12) {
            0 | 1 => return self.take_down(sim, client, Crash::Kill),
            2 => self.begin_outage(sim, client, length),
            3..=5 => self.separate(sim, client, self.world.masters.places(), length),
            _ => {
                let all = self.world.machines.iter().map(|m| m.place).collect();
                self.separate(sim, client, all, length);
            }
        }
        self.next += [length / 3, length][below(2)];
        let (place, how) = match below(20) {
            0..=3 => (client, Crash::Kill),
            4 => (client, Crash::Power),
            5 => (client, Crash::PowerAtWorst),
            6 | 7 => (self.world.masters.any(), Crash::Kill),
            8 => (self.world.masters.any(), Crash::Power),
            _ => return,
        };
        // A crash just after the client's return interrupts the delivery of its changes.
        let after = [ms(3_000), length / 2, length + ms(60), length + ms(1_000)][below(4)];
        self.crashes.push((now + after, place, how));
    }

    fn may_lose_folder(&self, place: Place) -> bool {
        matches!(place, Place::Master(_)) && self.world.masters.may_lose_folder()
    }

    fn begin_outage(&mut self, sim: &mut Sim<'_>, client: Place, length: Duration) {
        let all: Vec<Place> = self.world.machines.iter().map(|m| m.place).collect();
        let is_minion = |place: &&Place| matches!(place, Place::Minion(_));
        let minions: Vec<Place> = all.iter().filter(is_minion).copied().collect();
        let masters = self.world.masters.places();
        for place in &all {
            self.world.trouble_for(*place, length);
        }
        match below(8) {
            0 | 1 => self.separate(sim, client, all, length),
            2 => self.separate(sim, client, masters, length),
            3 => self.separate(sim, client, minions, length),
            4 => self.separate(sim, self.world.masters.any(), all, length),
            5 => {
                let stopped =
                    [&minions[below(2)..], &masters[below(masters.len())..]][below(2)].to_vec();
                for place in stopped {
                    if !self.down.contains(&place) {
                        self.kill(sim, place, Crash::Kill);
                        self.later(length, Undo::Start(place));
                    }
                }
            }
            6 => minions
                .into_iter()
                .for_each(|minion| self.fill(minion, 0, length)),
            _ => masters[below(masters.len())..]
                .iter()
                .for_each(|master| self.fill(*master, 1 << 20, length)),
        }
    }

    /// Lets another program take all of a disk but `left` bytes.
    fn fill(&mut self, place: Place, left: u64, length: Duration) {
        for disk in self.world.machine(place).disks() {
            if let Ok(space) = disk.space() {
                disk.set_capacity(space.total - space.free.saturating_sub(left));
            }
        }
        tracing::info!(target: "sim", ?place, ?length, "disk filled");
        self.later(length, Undo::EmptyDisk(place, self.world.elapsed()));
    }

    fn kill(&mut self, sim: &mut Sim<'_>, place: Place, how: Crash) {
        self.world.trouble(place);
        if how != Crash::Kill {
            self.dark.insert(place);
            self.link(sim);
            self.world.cut(place);
        }
        if let Place::Client(number) = place {
            self.world
                .shared()
                .crash(number, self.world.elapsed(), how != Crash::Kill);
            let mut journals = self.world.journals.borrow_mut();
            journals.get(&number).inspect(|journal| journal.freeze());
            journals.retain(|of, _| *of != number || how == Crash::Kill);
        }
        sim.crash(place.name());
        self.world.crash(place, how);
        self.down.insert(place);
        tracing::info!(target: "sim", ?place, ?how, "machine crashed");
    }

    fn take_down(&mut self, sim: &mut Sim<'_>, place: Place, how: Crash) {
        if self.down.contains(&place) {
            return;
        }
        self.kill(sim, place, how);
        let away = match below(10) {
            0 => ms(40_000),
            1..=4 => ms(8_000),
            _ => ms(1_000),
        };
        self.later(away, Undo::Start(place));
    }

    /// Slows the disks and schedules a cluster-wide power cut right after the next acknowledged
    /// sync.
    fn await_promise(&mut self) {
        machine::set_disks(ms(80));
        self.world.await_promise();
        tracing::info!(target: "sim", "power cut scheduled after the next sync");
        let length = ms(10_000);
        self.later(length, Undo::SpeedDisks);
    }

    /// Cuts the power of all machines.
    fn cut_all(&mut self, sim: &mut Sim<'_>, how: Crash) {
        let machines = self.world.machines.iter().map(|machine| machine.place);
        let mut up: Vec<Place> = machines.filter(|p| !self.down.contains(p)).collect();
        // The final verifier has not started yet.
        up.retain(|place| *place != Place::Client(self.world.clients() + 1));
        for place in up {
            self.kill(sim, place, how);
            let away = ms(5_000);
            self.later(away, Undo::Start(place));
        }
    }

    fn other(&self, place: Place) -> Place {
        loop {
            let other = self.any();
            if other != place {
                return other;
            }
        }
    }

    fn part(&mut self, sim: &mut Sim<'_>, place: Place) {
        let others = match below(3) {
            0 => self.world.machines.iter().map(|m| m.place).collect(),
            _ => vec![self.other(place)],
        };
        let length = [ms(2_000), ms(6_000), ms(20_000), ms(45_000)][below(4)];
        self.separate(sim, place, others, length);
    }

    fn separate(&mut self, sim: &mut Sim<'_>, place: Place, others: Vec<Place>, length: Duration) {
        for other in others.into_iter().filter(|other| *other != place) {
            if other == Place::Client(self.world.clients() + 1) {
                continue;
            }
            self.world.trouble(place);
            self.world.trouble(other);
            *self.parted.entry((place, other)).or_default() += 1;
            tracing::info!(target: "sim", ?place, ?other, ?length, "partition started");
            self.later(length, Undo::Join(place, other));
            if length > SILENCE {
                self.later(SILENCE, Undo::Cut(place, other));
            }
        }
        self.link(sim);
    }

    /// Holds messages on partitioned or unpowered links, and releases them on all other links.
    fn link(&self, sim: &Sim<'_>) {
        let places = self.world.places();
        for (i, a) in places.iter().enumerate() {
            for b in &places[i + 1..] {
                let apart = self.parted.contains_key(&(*a, *b))
                    || self.parted.contains_key(&(*b, *a))
                    || self.dark.contains(a)
                    || self.dark.contains(b);
                match apart {
                    true => sim.hold(a.name(), b.name()),
                    false => sim.release(a.name(), b.name()),
                }
            }
        }
    }

    fn slow(&mut self, sim: &mut Sim<'_>, place: Place) {
        let other = self.other(place);
        self.world.trouble(place);
        self.world.trouble(other);
        let latency = LATENCY + ms(400);
        sim.set_link_max_message_latency(place.name(), other.name(), latency);
        tracing::info!(target: "sim", ?place, ?other, ?latency, "link slowed");
        let length = ms(20_000);
        self.later(length, Undo::RestoreLatency(place, other));
    }

    fn narrow(&mut self, sim: &Sim<'_>, client: Place) {
        let (link, length) = (Distance::draw(), ms(20_000));
        self.world.trouble_for(client, length);
        distance::set(sim.lookup(client.name()), Some(link));
        tracing::info!(target: "sim", ?client, ?link, "link changed");
        self.later(length, Undo::RestoreLink(client));
    }

    fn rot(&mut self) {
        let disk = self.world.machine(self.victim).any_disk();
        let files = disk.list("blocks").unwrap_or_default();
        if files.is_empty() {
            return;
        }
        let name = format!("blocks/{}", files[below(files.len())]);
        let len = disk.open(&name).and_then(|file| file.len()).unwrap_or(0);
        let Ok(len) = usize::try_from(len) else {
            return;
        };
        if len > 0 {
            let (at, bit) = (below(len) as u64, 1 << below(8));
            if !self.is_elsewhere(&name, at) {
                return;
            }
            let flipped = disk.flip(&name, at, bit);
            tracing::info!(target: "sim", name, at, ?flipped, "a bit has flipped");
        }
    }

    /// Whether another minion has this file up to offset `at`. Data that only the victim has after
    /// a power cut was never guaranteed, and cannot be repaired.
    fn is_elsewhere(&self, name: &str, at: u64) -> bool {
        let others = self.world.machines.iter();
        let others = others.filter(|m| m.place != self.victim);
        // A shard has no twin. Two others of its stripe show that it is not the last of a dropped one.
        if let Some(stripe) = name
            .strip_prefix("blocks/")
            .filter(|id| id.starts_with('8'))
            .and_then(|id| id.get(..14))
        {
            let files = others.flat_map(|other| other.block_files());
            return files.filter(|file| file.starts_with(stripe)).count() >= 2;
        }
        others.flat_map(|other| other.disks()).any(|disk| {
            let len = disk.open(name).and_then(|file| file.len());
            len.is_ok_and(|len| len > at)
        })
    }

    fn break_disk(&mut self) {
        let fault = [
            Fault::ReadError,
            Fault::WriteError,
            Fault::SyncError,
            Fault::Error,
            Fault::Full,
        ][below(5)];
        let disk = self.world.machine(self.victim).any_disk();
        disk.fail_after(below(20) as u64, fault);
        tracing::info!(target: "sim", victim = ?self.victim, ?fault, "a disk will fail");
        let length = ms(10_000);
        self.later(length, Undo::RepairDisk(self.victim));
    }

    fn break_disk_of_master(&mut self) {
        let place = self.world.masters.any();
        self.world.trouble(place);
        let fault = [Fault::Full, Fault::SyncError, Fault::WriteError][below(3)];
        let disk = &self.world.machine(place).disk;
        disk.fail_after(below(20) as u64, fault);
        tracing::info!(target: "sim", ?fault, "the master's disk will fail");
        let length = ms(4_000);
        self.later(length, Undo::RepairDisk(place));
    }

    fn step_clock(&mut self, place: Place) {
        let by = i64::try_from(below(7_200_000)).expect("small") - 3_600_000;
        // Up to an hour, two days or a year.
        let by = by * [1, 48, 8760][usize::try_from(by.rem_euclid(3)).expect("small")];
        self.world.machine(place).clock.step(by);
        tracing::info!(target: "sim", ?place, by, "clock skewed");
        let length = ms(20_000);
        self.later(length, Undo::SetClock(place));
    }

    fn end(&mut self, sim: &mut Sim<'_>, undo: Undo) {
        tracing::info!(target: "sim", ?undo, "fault ended");
        match undo {
            Undo::Start(place) => {
                self.world.trouble(place);
                self.down.remove(&place);
                self.dark.remove(&place);
                self.link(sim);
                sim.bounce(place.name());
            }
            Undo::Join(a, b) => {
                self.world.trouble(a);
                self.world.trouble(b);
                let parted = self.parted.get_mut(&(a, b)).expect("they were parted");
                *parted -= 1;
                self.parted.retain(|_, times| *times > 0);
                self.link(sim);
            }
            Undo::Cut(a, b) => network::cut(sim.lookup(a.name()), sim.lookup(b.name())),
            Undo::RestoreLatency(a, b) => {
                self.world.trouble(a);
                self.world.trouble(b);
                sim.set_link_max_message_latency(a.name(), b.name(), LATENCY);
            }
            Undo::RestoreLink(client) => distance::set(sim.lookup(client.name()), None),
            Undo::RepairDisk(place) => {
                self.world.trouble(place);
                self.world
                    .machine(place)
                    .disks()
                    .for_each(|disk| disk.clear_faults());
                // The minion may have taken the disk out of service. A restart probes it again.
                if place == self.victim && !self.down.contains(&place) {
                    self.kill(sim, place, Crash::Kill);
                    self.end(sim, Undo::Start(place));
                }
            }
            Undo::EmptyDisk(place, since) => {
                if matches!(place, Place::Minion(_)) {
                    self.world.shared().excuse_full_disk(since);
                }
                self.world.trouble(place);
                self.world
                    .machine(place)
                    .disks()
                    .for_each(|disk| disk.set_capacity(DISK_BYTES));
            }
            Undo::StopClone => {
                sim.crash(Place::Clone.name());
                self.world.crash(Place::Clone, Crash::Kill);
            }
            Undo::SpeedDisks => machine::set_disks(Duration::ZERO),
            Undo::SetClock(place) => self.world.machine(place).clock.step(0),
        }
    }
}
