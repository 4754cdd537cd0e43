//! Half failures: links that lose some of their packets, and disks that are slow or paused.

use crate::{
    book::below,
    machine::{self, Delay},
    network::{self, Filter, Loss},
    world::{Place, World},
};
use std::time::Duration;
use turmoil::Sim;

/// One half failure.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Half {
    /// The link from the first machine to the second loses packets.
    OneWay(Loss, Place, Place),
    /// The link between two machines loses packets in both directions.
    Pair(Loss, Place, Place),
    /// All links to a machine lose packets.
    Incoming(Loss, Place),
    /// All links from a machine lose packets.
    Outgoing(Loss, Place),
    /// Each call of a disk takes up to this time.
    SlowDisk(Place, Duration),
    /// No call of a disk returns.
    PausedDisk(Place),
}

impl Half {
    /// Draws a failure of `place`, or of its link with `other`.
    pub(crate) fn draw(place: Place, other: Place) -> Half {
        let loss = [Loss::All, Loss::Dialed, Loss::Large][below(3)];
        match below(10) {
            0 => Half::OneWay(loss, place, other),
            1 | 2 => Half::OneWay(loss, other, place),
            3 | 4 => Half::Pair(loss, place, other),
            5 | 6 => Half::Incoming(loss, place),
            7 => Half::Outgoing(loss, place),
            8 => Half::SlowDisk(place, Duration::from_millis([500, 2_000, 8_000][below(3)])),
            _ => Half::PausedDisk(place),
        }
    }

    /// The longest call of a slow disk.
    pub(crate) fn disk_delay(self) -> Duration {
        match self {
            Half::SlowDisk(_, slowest) => slowest,
            _ => Duration::ZERO,
        }
    }

    fn links(self, world: &World) -> Vec<(Loss, Place, Place)> {
        let others = |place| world.places().into_iter().filter(move |one| *one != place);
        match self {
            Half::OneWay(loss, from, to) => vec![(loss, from, to)],
            Half::Pair(loss, a, b) => vec![(loss, a, b), (loss, b, a)],
            Half::Incoming(loss, to) => others(to).map(|from| (loss, from, to)).collect(),
            Half::Outgoing(loss, from) => others(from).map(|to| (loss, from, to)).collect(),
            Half::SlowDisk(..) | Half::PausedDisk(_) => Vec::new(),
        }
    }

    /// Starts the failure, which ends by itself after `length`.
    pub(crate) fn begin(self, world: &World, sim: &Sim<'_>, length: Duration) {
        tracing::info!(target: "sim", half = ?self, ?length, "half failure started");
        let until = world.elapsed() + length;
        for (loss, from, to) in self.links(world) {
            world.trouble_for(from, length);
            world.trouble_for(to, length);
            let way = (sim.lookup(from.name()), sim.lookup(to.name()));
            network::add_filter(Filter { loss, way, until });
        }
        let (place, slowest) = match self {
            Half::SlowDisk(place, slowest) => (place, Some(slowest)),
            Half::PausedDisk(place) => (place, None),
            _ => return,
        };
        world.trouble_for(place, length);
        machine::delay_disk(sim.lookup(place.name()), Delay { slowest, until });
    }
}
