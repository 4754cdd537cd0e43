//! The simulation's invariants, one per file. Some are checked during the run, and all after
//! recovery.

pub(crate) mod copies;
pub(crate) mod delivery;
pub(crate) mod leftovers;
pub(crate) mod promises;
pub(crate) mod registers;
pub(crate) mod sessions;
pub(crate) mod snapshots;
pub(crate) mod stripes;
pub(crate) mod tables;
