//! Puts a master back from an image, or starts its clone, during a storm.
//!
//! Both faults wait for a settled group. A rollback then erases only entries that all other masters
//! have, and a clone starts beside its original. The scenarios cover the other cases.

use super::{Faults, Undo, ms};
use crate::{book::below, masters};
use dfs_host::disk::Crash;
use std::time::Duration;
use turmoil::Sim;

/// The time without a new fault in which the masters meet a clone.
const MEETING: Duration = Duration::from_secs(5);

impl Faults {
    /// Takes images, and uses one if such a fault is due.
    pub(super) fn step_past(&mut self, sim: &mut Sim<'_>) {
        let (world, now) = (self.world.clone(), self.world.elapsed());
        if now.subsec_millis() % 200 > 0 || !world.masters.is_settled() {
            return;
        }
        if self.images.is_empty() || below(30) == 0 {
            let image = masters::Image::of(&world, world.masters.any());
            return self.images.push(image);
        }
        if !std::mem::take(&mut self.is_past_due) {
            return;
        }
        let is_crash_due = !self.crashes.is_empty() || world.awaits_promise();
        if below(3) == 0 && !is_crash_due && !world.masters.was_cloned() {
            masters::Image::of(&world, world.masters.any()).start_clone(&world, sim);
            self.next = self.next.max(now + MEETING);
            self.later(MEETING + ms(30_000), Undo::StopClone);
        } else {
            let chosen = below(self.images.len());
            self.take_down(sim, self.images[chosen].place, Crash::Power);
            self.images[chosen].put_back(&world);
        }
    }
}
