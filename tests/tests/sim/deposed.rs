//! A client stays with a leader that does not notice its replacement (M1).
//!
//! The leader's clock stands still and its election timeout is long, so it goes on answering.

use crate::{
    client::name,
    machine,
    network::{self, Filter, Loss},
    progress::RESUMPTION,
    run::Run,
    world::{Place, World},
};
use dfs_client::absence;
use dfs_proto::id::InodeId;
use std::{cell::Cell, time::Duration};
use tokio::time::{sleep, timeout};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The partition covers the election and the lease of the client, but not the leader's resignation.
const STAY: Duration = Duration::from_secs(20);
const PACE: Duration = Duration::from_millis(200);
const READER: &str = "the cut-off reader";

/// The scenario. A client of the successor creates names, which the reader must never find absent.
pub(crate) fn stay_with_leader(run: &mut Run) -> Option<()> {
    let leader = patient_leader(run)?;
    let reading = async move |world: std::rc::Rc<World>| {
        machine::enter(READER);
        let number = world.clients() + 1;
        world.journals.borrow_mut().remove(&number);
        let dfs = world.connect(number).await;
        // The session changes to short leases, and announces that it checks its replies.
        sleep(ELECTION_TIMEOUT).await;
        let _ = dfs.lookup(InodeId::ROOT, &name("unknown")).await;
        let until = cut_off(&world, leader);
        let mut answered = 0;
        while world.elapsed() < until {
            let find = async |name| {
                timeout(PACE, dfs.lookup(InodeId::ROOT, &name))
                    .await
                    .map(absence)
            };
            answered += u32::from(matches!(
                find(name(&format!("absent-{answered}"))).await,
                Ok(Ok(None))
            ));
            if let Some(newest) = world.progress.newest()
                && let Ok(Ok(None)) = find(newest.clone()).await
            {
                world
                    .book()
                    .violated(format!("a deposed leader has denied {newest}"));
            }
            sleep(PACE).await;
        }
        if answered == 0 {
            world
                .book()
                .violated("the leader has answered no query under the lease".to_owned());
        }
        world.machine(leader).clock.stop(false);
    };
    run.errand(READER, RESUMPTION, reading)
}

/// Moves the lead to a master that needs 30 s to notice the loss of its majority.
fn patient_leader(run: &mut Run) -> Option<Place> {
    let last = Cell::new(Duration::ZERO);
    run.until("no master leads with a long timeout", RESUMPTION, |world| {
        let Some((leader, _)) = world.masters.leading() else {
            return false;
        };
        if world.masters.election_timeout(leader) == Some(ELECTION_TIMEOUT) {
            return true;
        }
        // Not a multiple of the follower's housekeeping interval, which could then undo every attempt.
        if world.elapsed() > last.get() + Duration::from_millis(3100) {
            last.set(world.elapsed());
            let follower = world
                .masters
                .places()
                .into_iter()
                .find(|one| *one != leader);
            let (wanted, signal) = &world.masters.usurper;
            wanted.set(follower.map(|one| (one, ELECTION_TIMEOUT)));
            signal.notify_waiters();
        }
        false
    })?;
    Some(run.world.masters.leading()?.0)
}

/// Separates the leader and the reader from all other machines. Returns the end of that.
fn cut_off(world: &World, leader: Place) -> Duration {
    let until = world.elapsed() + STAY;
    for other in world.places().into_iter().filter(|one| *one != leader) {
        world.trouble_for(other, STAY);
        for ours in [leader.name(), READER.to_owned()].map(turmoil::lookup) {
            let theirs = turmoil::lookup(other.name());
            for way in [(ours, theirs), (theirs, ours)] {
                network::add_filter(Filter {
                    loss: Loss::All,
                    way,
                    until,
                });
            }
        }
    }
    world.trouble_for(leader, STAY);
    world.machine(leader).clock.stop(true);
    until
}
