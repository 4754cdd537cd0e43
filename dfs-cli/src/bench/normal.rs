//! The figures of dfs in docs/benchmarks.md, rounded to two digits.
//!
//! `scripts/bench --peers` writes this file together with that table. Do not edit it.

pub(super) const SEQWRITE: u32 = 190;
pub(super) const SEQREAD_COLD: u32 = 870;
pub(super) const RANDWRITE_FSYNC_1: u32 = 700;
pub(super) const SMALL_WRITE: u32 = 3_100;
pub(super) const SMALL_READ_COLD: u32 = 8_200;
pub(super) const META1_CREATE: u32 = 4_900;
pub(super) const META1_RENAME: u32 = 13_000;
pub(super) const META1_UNLINK: u32 = 23_000;
