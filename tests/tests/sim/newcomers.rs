//! Clients open their sessions while the leader dies, so that its successor meets each step of an opening.

use crate::{
    progress::RESUMPTION,
    run::Run,
    scenarios,
    world::{Place, World},
};
use dfs_client::{Dfs, Settings};
use dfs_proto::wire::Keyring;
use futures::future::join_all;
use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};
use tokio::time::sleep;

const CLIENTS: u32 = 60;
/// Shorter than a round trip with a write of the log.
const PACE: Duration = Duration::from_millis(3);

/// The scenario. Each client must connect, and sooner than its own timeout.
pub(crate) fn connect_during_failover(run: &mut Run) -> Option<()> {
    let leader = run.world.masters.leading()?.0;
    let (world, ended) = (run.world.clone(), Rc::new(Cell::new(false)));
    let done = ended.clone();
    run.sim.client("the newcomers", async move {
        join_all((0..CLIENTS).map(|number| visit(&world, number))).await;
        done.set(true);
        Ok(())
    });
    run.throughout(PACE * CLIENTS, |_| None)?;
    scenarios::stop(run, &[leader]);
    run.until("a newcomer still connects", RESUMPTION, |_| ended.get())?;
    scenarios::start(run, &[leader]);
    Some(())
}

async fn visit(world: &World, number: u32) {
    sleep(PACE * number).await;
    let settings = Settings {
        master: world.masters.addresses(),
        ..Settings::default()
    };
    let clock = Arc::new(world.machine(Place::Client(1)).clock.clone());
    let visit = async {
        let dfs = match number % 2 {
            0 => Dfs::connect(settings, clock).await?,
            _ => Dfs::connect_briefly(settings, clock, Keyring::default()).await?,
        };
        dfs.shutdown(RESUMPTION).await
    };
    if let Err(error) = visit.await {
        world.book().violated(format!("newcomer {number}: {error}"));
    }
}
