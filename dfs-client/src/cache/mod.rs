//! Client caches: metadata under leases, and block data up to a size limit.

mod accesses;
mod attrs;
mod demand;
mod disk;
mod evicted;
mod layout;
mod listings;
mod misses;
mod names;
mod negative_cache;
mod recalls;
mod reused;
mod rewrites;
mod runs;
pub(crate) mod shared_memory;

pub(crate) use accesses::relatime;
pub(crate) use attrs::Attrs;
pub(crate) use demand::Demands;
pub(crate) use disk::DiskCache;
pub(crate) use layout::{Extents, Part};
pub(crate) use listings::Listings;
pub(crate) use misses::{Fetch, Misses};
pub(crate) use negative_cache::NegativeCache;
pub(crate) use rewrites::Rewrites;
pub(crate) use runs::{Run, Runs};
