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
mod tag;

pub(crate) use accesses::relatime;
#[cfg(test)]
pub(crate) use attrs::tests::attr;
pub(crate) use attrs::{Attrs, Reopened};
pub(crate) use demand::Demands;
pub(crate) use disk::DiskCache;
pub use disk::erase_disk_cache;
pub(crate) use layout::{Extents, Part};
pub(crate) use listings::{FIRST_COOKIE, Listings};
pub(crate) use misses::{Fetch, Misses};
pub(crate) use negative_cache::NegativeCache;
pub(crate) use rewrites::Rewrites;
pub(crate) use runs::{Run, Runs};
pub(crate) use tag::Tag;
