//! Client caches: metadata under leases, and block data up to a size limit.

mod accesses;
mod attrs;
mod demand;
mod disk;
mod evicted;
mod layout;
mod listings;
mod names;
mod negative_cache;
mod recalls;
mod reused;
mod rewrites;
mod runs;
mod scans;
pub(crate) mod shared_memory;
mod surveys;

pub(crate) use accesses::relatime;
pub(crate) use attrs::Attrs;
pub(crate) use demand::Demands;
pub(crate) use disk::DiskCache;
pub(crate) use layout::{Extents, Part};
pub(crate) use listings::Listings;
pub(crate) use negative_cache::NegativeCache;
pub(crate) use rewrites::Rewrites;
pub(crate) use runs::{Run, Runs};
pub(crate) use scans::Scans;
pub(crate) use surveys::Surveys;
