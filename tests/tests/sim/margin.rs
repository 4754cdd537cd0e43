//! Checks the margin itself: once status has promised for a while to survive the loss of any master,
//! one is stopped, and the clients must go on (M19).

use crate::{
    book::below,
    halves::Half,
    network::Loss,
    run::Run,
    world::{DISK_BYTES, Place, World},
};
use dfs_host::disk::{Crash, Disk};
use std::time::Duration;

/// The time in which status must notice a fault.
const PROMISED_FOR: Duration = Duration::from_secs(10);
/// The time for a failover, and for two files of each client.
const GOES_ON_WITHIN: Duration = Duration::from_secs(25);

/// A fault of one master that the group hides until another one stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    None,
    FullDisk,
    PausedDisk,
    /// It has no link to the master that stays.
    Unlinked,
}

fn is_promised(world: &World) -> bool {
    let leader = world.masters.leader();
    leader.is_some_and(|leader| leader.member.status().margin().contains("survives"))
}

/// Checks the margin with a random flaw and random roles.
pub(crate) fn check_any(run: &mut Run) -> Option<()> {
    let flaw = [Flaw::None, Flaw::FullDisk, Flaw::PausedDisk, Flaw::Unlinked][below(4)];
    check(run, flaw, run.world.masters.any())
}

/// Gives the flaw to another master than the `lost` one.
pub(crate) fn check(run: &mut Run, flaw: Flaw, lost: Place) -> Option<()> {
    let (world, length) = (run.world.clone(), PROMISED_FOR + GOES_ON_WITHIN);
    run.until("status promises nothing", length, is_promised)?;
    let mut others = world.masters.places();
    others.retain(|place| *place != lost);
    let flawed = others.remove(below(others.len()));
    let disk = &world.machine(flawed).disk;
    tracing::info!(target: "sim", ?flaw, ?flawed, ?lost, "the margin is checked");
    match flaw {
        Flaw::None => {}
        Flaw::FullDisk => {
            let space = disk.space().expect("the faults have ended");
            disk.set_capacity(space.total - space.free);
        }
        Flaw::PausedDisk => Half::PausedDisk(flawed).begin(&world, &run.sim, length),
        Flaw::Unlinked => Half::Pair(Loss::All, flawed, others[0]).begin(&world, &run.sim, length),
    }
    run.throughout(PROMISED_FOR, |_| None)?;
    if is_promised(&world) {
        run.sim.crash(lost.name());
        world.crash(lost, Crash::Power);
        let wrong = format!("status has counted {flawed:?} with {flaw:?}, but no file is synced");
        run.sync_files(&wrong, 2, GOES_ON_WITHIN)?;
        run.sim.bounce(lost.name());
    }
    disk.set_capacity(DISK_BYTES);
    Some(())
}
