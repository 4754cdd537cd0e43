//! Directed runs of three masters, for faults whose right outcome a random storm cannot know.
//!
//! The seed still chooses the timing and the machines. In the end, the group must be whole, the
//! clients must work, and every synced file must be intact.

use crate::{
    book::below,
    halves::Half,
    machine,
    margin::{self, Flaw},
    masters::{self, Image},
    network::Loss,
    progress::RESUMPTION,
    run::Run,
    world::{Place, World},
};
use dfs_host::disk::Crash;
use dfs_proto::wire::Keyring;
use std::time::Duration;

/// The time in which every witness learns and saves a committed position.
const WITNESSED: Duration = Duration::from_secs(8);
/// The time for which a state must last. It covers many elections, and the grace of garbage.
const LASTING: Duration = Duration::from_secs(15);

/// The steps of a scenario. `None` means a violation.
pub(crate) type Scenario = fn(&mut Run) -> Option<()>;

/// Defines [`named`], and a test for each scenario.
macro_rules! scenarios {
    ($($name:ident: $steps:expr,)*) => {
        /// The scenario of the test with this name.
        pub(crate) fn named(name: &str) -> Scenario {
            match name {
                $(stringify!($name) => $steps,)*
                _ => panic!("DFS_SCENARIO={name}: write the name of a test in scenarios.rs"),
            }
        }
        $(#[test]
        fn $name() {
            crate::run_scenario(stringify!($name));
        })*
    };
}

scenarios! {
    a_firewall_on_the_leader_stops_no_client:
        |run| run.endure(Half::Incoming(Loss::Dialed, leader(run))),
    a_leader_without_large_packets_stops_no_client:
        |run| run.endure(Half::Outgoing(Loss::Large, leader(run))),
    a_paused_disk_of_the_leader_stops_no_client:
        |run| run.endure(Half::PausedDisk(leader(run))),
    a_client_works_without_a_link_to_the_leader:
        |run| run.endure(Half::OneWay(Loss::All, Place::Client(1), leader(run))),
    a_client_works_without_large_packets_to_the_leader:
        |run| run.endure(Half::Pair(Loss::Large, Place::Client(1), leader(run))),
    no_half_failure_of_a_master_stops_a_client: |run| run.endure(run.draw_half()),
    no_half_failure_of_a_minion_stops_a_client:
        |run| run.endure(Half::draw(Place::Minion(1 + below(4)), Place::Client(1))),
    the_margin_counts_no_full_master: |run| margin::check(run, Flaw::FullDisk, leader(run)),
    the_margin_counts_one_of_two_unlinked_masters:
        |run| margin::check(run, Flaw::Unlinked, leader(run)),
    a_client_of_a_deposed_leader_reads_nothing_stale: crate::deposed::stay_with_leader,
    a_client_connects_while_the_leader_dies: crate::newcomers::connect_during_failover,
    masters_on_slow_disks_elect_a_leader_that_stays: slow_elections,
    a_stale_minority_catches_up_each_time: stale_minority,
    a_stale_majority_follows_the_intact_master: beside_intact_master,
    a_stale_majority_waits_beside_a_restarted_minion: |run| beside(run, Place::Minion(1)),
    a_stale_majority_waits_beside_a_mount: |run| beside(run, Place::Client(1)),
    a_stale_leader_stops_for_a_witness: without_witness,
    a_stale_majority_of_replaced_members_is_recovered: replaced_members,
    a_clone_never_displaces_its_original: clone,
    a_clone_forms_no_majority_with_a_cut_off_master: second_majority,
}

fn leader(run: &Run) -> Place {
    run.world.masters.leading().expect("they are settled").0
}

pub(crate) fn stop(run: &mut Run, places: &[Place]) {
    tracing::info!(target: "sim", ?places, "machines stopped");
    for place in places {
        run.sim.crash(place.name());
        run.world.crash(*place, Crash::Power);
    }
}

/// Starts those of the machines that are stopped.
pub(crate) fn start(run: &mut Run, places: &[Place]) {
    tracing::info!(target: "sim", ?places, "machines started");
    for place in places {
        if !run.sim.is_host_running(place.name()) {
            run.sim.bounce(place.name());
        }
    }
}

fn start_all(run: &mut Run) {
    start(run, &run.world.places());
}

fn none_serves(run: &mut Run) -> Option<()> {
    run.throughout(LASTING, |world| {
        let serving = world.masters.serving();
        serving.map(|place| format!("{place:?} serves beside a witness of a later state"))
    })
}

/// A handover fails on disks that have just become slow. Its winner must not reopen (G9).
fn slow_elections(run: &mut Run) -> Option<()> {
    const SLOW_FOR: Duration = Duration::from_secs(40);
    let (slowest, until) = (Some(Duration::from_secs(2)), run.world.elapsed() + SLOW_FOR);
    for place in run.world.masters.places() {
        machine::delay_disk(
            run.sim.lookup(place.name()),
            machine::Delay { slowest, until },
        );
    }
    let first = run.world.masters.leader().expect("they are settled");
    let mut voters = first.host.group.membership().voters.into_iter();
    let successor = voters.find(|id| *id != first.member.id());
    first.term.resign(successor.expect("there are three"));
    drop(first);
    let mut winner = None;
    run.throughout(SLOW_FOR, |world| {
        if let Some((place, before)) = winner
            && world.masters.election_timeout(place)? != before
        {
            return Some(format!(
                "{place:?} was elected, and changed its election timeout"
            ));
        }
        winner = world.masters.elected();
        None
    })
}

/// From the second time on, the image may have a member id that was replaced.
fn stale_minority(run: &mut Run) -> Option<()> {
    let image = Image::of(&run.world, run.world.masters.any());
    for _ in 0..3 {
        run.work(3)?;
        stop(run, &[image.place]);
        image.put_back(&run.world);
        start_all(run);
    }
    Some(())
}

/// Images of all masters but one.
struct Majority {
    intact: Place,
    stale: Vec<Place>,
    images: Vec<Image>,
}

impl Majority {
    fn of(world: &World) -> Majority {
        let (intact, mut stale) = (world.masters.any(), world.masters.places());
        stale.retain(|place| *place != intact);
        let images = stale.iter().map(|one| Image::of(world, *one)).collect();
        Majority {
            intact,
            stale,
            images,
        }
    }

    /// Syncs more files, stops all machines but `spared`, and starts the images.
    fn put_back(&self, run: &mut Run, spared: Option<Place>) -> Option<()> {
        run.work(2)?;
        run.throughout(WITNESSED, |_| None)?;
        run.work(0)?;
        let mut places = run.world.places();
        places.retain(|place| Some(*place) != spared);
        stop(run, &places);
        for image in &self.images {
            image.put_back(&run.world);
        }
        start(run, &self.stale);
        Some(())
    }

    /// Expects that the masters stop serving and name the remedy, and applies it.
    fn recover(&self, run: &mut Run) -> Option<()> {
        run.until("a stale master serves", WITNESSED, |world| {
            world.masters.serving().is_none()
        })?;
        none_serves(run)?;
        start_all(run);
        none_serves(run)?;
        let intact = self.intact;
        run.until("the intact master names no remedy", WITNESSED, |world| {
            let findings = world.masters.findings(intact);
            findings
                .iter()
                .any(|alarm| alarm.remedy.contains("dfs master keep"))
        })?;
        stop(run, &[intact]);
        run.errand("the recovery", RESUMPTION, async move |world| {
            let (stores, clock) = (
                masters::stores(&world, intact),
                &world.machine(intact).clock,
            );
            let (keyring, random) = (Keyring::default(), machine::roll());
            if let Err(error) = dfs_master::recover::alone(stores, &keyring, random, clock).await {
                world.book().violated(format!("the recovery: {error}"));
            }
        })?;
        start_all(run);
        Some(())
    }
}

fn beside_intact_master(run: &mut Run) -> Option<()> {
    let majority = Majority::of(&run.world);
    majority.put_back(run, None)?;
    start(run, &[majority.intact]);
    run.throughout(LASTING, |_| None)?;
    start_all(run);
    Some(())
}

fn beside(run: &mut Run, witness: Place) -> Option<()> {
    // A simulated mount has no identity, beside which it could save the position.
    let spared = matches!(witness, Place::Client(_)).then_some(witness);
    Majority::of(&run.world).put_back(run, spared)?;
    start(run, &[witness]);
    none_serves(run)?;
    start_all(run);
    Some(())
}

fn without_witness(run: &mut Run) -> Option<()> {
    let majority = Majority::of(&run.world);
    majority.put_back(run, None)?;
    run.until("the images elect no leader", RESUMPTION, |world| {
        world.masters.serving().is_some()
    })?;
    let mut witnesses = run.world.places();
    match below(2) {
        0 => witnesses.retain(|place| matches!(place, Place::Minion(_))),
        _ => witnesses = vec![majority.intact],
    }
    start(run, &witnesses);
    majority.recover(run)
}

fn replaced_members(run: &mut Run) -> Option<()> {
    let majority = Majority::of(&run.world);
    for place in &majority.stale {
        stop(run, &[*place]);
        masters::empty(&run.world, *place);
        start_all(run);
        run.work(1)?;
    }
    majority.put_back(run, None)?;
    start_all(run);
    majority.recover(run)
}

/// The original is off while its clone runs. The other masters restart meanwhile.
fn clone(run: &mut Run) -> Option<()> {
    let image = Image::of(&run.world, run.world.masters.any());
    run.work(1)?;
    image.start_clone(&run.world, &mut run.sim);
    run.throughout(WITNESSED, |_| None)?;
    stop(run, &[image.place]);
    run.throughout(LASTING, |_| None)?;
    let mut others = run.world.masters.places();
    others.retain(|place| *place != image.place);
    stop(run, &others);
    start(run, &others);
    run.throughout(LASTING, |_| None)?;
    start_all(run);
    run.until("the original is no voter", RESUMPTION, |world| {
        world.masters.wants().is_none()
    })?;
    stop(run, &[Place::Clone]);
    Some(())
}

/// A follower reaches only the leader's clone.
fn second_majority(run: &mut Run) -> Option<()> {
    let (original, mut others) = (leader(run), run.world.masters.places());
    let cut_off = others.remove(usize::from(others[0] == original));
    others
        .iter()
        .for_each(|other| run.sim.hold(cut_off.name(), other.name()));
    Image::of(&run.world, original).start_clone(&run.world, &mut run.sim);
    run.throughout(LASTING, |_| None)?;
    others
        .iter()
        .for_each(|other| run.sim.release(cut_off.name(), other.name()));
    stop(run, &[Place::Clone]);
    Some(())
}
