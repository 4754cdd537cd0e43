//! Client caches: metadata under leases, and block data up to a size limit.

mod accesses;
mod attrs;
mod demand;
mod disk;
mod layout;
mod listings;
mod names;
mod negative_cache;
mod recalls;
mod runs;
pub(crate) mod shared_memory;

pub(crate) use accesses::relatime;
#[cfg(test)]
pub(crate) use attrs::tests::attr;
pub(crate) use attrs::{Attrs, Reopened};
pub(crate) use demand::{Demands, Fetch, Misses};
pub use disk::erase_disk_cache;
pub(crate) use disk::{DiskCache, Tag};
pub(crate) use layout::{Extents, Part};
pub(crate) use listings::{FIRST_COOKIE, Listings};
pub(crate) use negative_cache::NegativeCache;
pub(crate) use recalls::Rewrites;
pub(crate) use runs::{Run, Runs};
