//! Faults whose machines and end the caller chooses.

use super::{Faults, Undo};
use crate::world::Place;
use dfs_host::disk::Crash;
use std::time::Duration;
use turmoil::Sim;

impl Faults {
    /// Crashes these machines at once.
    pub(crate) fn stop_all(&mut self, sim: &mut Sim<'_>, places: &[Place], how: Crash) {
        self.struck += 1;
        for place in places {
            self.kill(sim, *place, how);
        }
    }

    /// Holds all messages between a machine and the `others`.
    pub(crate) fn cut_off(&mut self, sim: &mut Sim<'_>, place: Place, others: Vec<Place>) {
        self.struck += 1;
        self.separate(sim, place, others, Duration::ZERO);
    }

    /// Ends all partitions, and starts the stopped machines that are not `absent`.
    pub(crate) fn start_all_but(&mut self, sim: &mut Sim<'_>, absent: &[Place]) {
        let stopped = self.down.iter().filter(|place| !absent.contains(place));
        let starts = Vec::from_iter(stopped.map(|place| Undo::Start(*place)));
        let joins = Vec::from_iter(self.undo.drain(..).map(|(_, undo)| undo));
        for undo in joins.into_iter().chain(starts) {
            self.end(sim, undo);
        }
    }
}
