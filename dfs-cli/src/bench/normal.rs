//! The figures of dfs in docs/benchmarks.md, rounded to two digits.
//!
//! `scripts/bench --peers` writes this file together with that table. Do not edit it.

pub(super) const SEQWRITE: u32 = 150;
pub(super) const SEQREAD_COLD: u32 = 660;
pub(super) const RANDWRITE_FSYNC_1: u32 = 310;
pub(super) const SMALL_WRITE: u32 = 3_900;
pub(super) const SMALL_READ_COLD: u32 = 6_600;
pub(super) const META1_CREATE: u32 = 8_500;
pub(super) const META1_RENAME: u32 = 10_000;
pub(super) const META1_UNLINK: u32 = 12_000;
