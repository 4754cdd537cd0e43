//! Limits the background requests of each program, so that its exit cannot take all tickets.

use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One program's requests in flight: a sixteenth of the ordinary tickets.
const REQUESTS_MAX: usize = 32;

/// The queues of the programs, by process id.
#[derive(Debug, Default)]
pub(crate) struct Lanes(Mutex<BTreeMap<u32, Arc<Semaphore>>>);

impl Lanes {
    /// Waits only for earlier requests of the same program.
    pub(crate) async fn enter(&self, pid: u32) -> OwnedSemaphorePermit {
        let lane = {
            let mut lanes = self.0.lock();
            if !lanes.contains_key(&pid) {
                lanes.retain(|_, lane| Arc::strong_count(lane) > 1);
            }
            let new = || Arc::new(Semaphore::new(REQUESTS_MAX));
            lanes.entry(pid).or_insert_with(new).clone()
        };
        lane.acquire_owned().await.expect("never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_program_with_many_requests_delays_only_itself() {
        let lanes = Lanes::default();
        let enter = |pid| lanes.enter(pid).now_or_never();
        let mut taken = Vec::from_iter((0..99).filter_map(|_| enter(1)));
        assert!(enter(2).is_some() && enter(1).is_none());
        taken.pop();
        assert!(enter(1).is_some());
    }
}
