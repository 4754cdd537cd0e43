//! The figures of dfs in docs/benchmarks.md, rounded to two digits.
//!
//! `scripts/bench --peers` writes this file together with that table. Do not edit it.

pub(super) const SEQWRITE: u32 = 160;
pub(super) const SEQREAD_COLD: u32 = 590;
pub(super) const RANDWRITE_FSYNC_1: u32 = 490;
pub(super) const SMALL_WRITE: u32 = 5_200;
pub(super) const SMALL_READ_COLD: u32 = 11_000;
pub(super) const META1_CREATE: u32 = 7_900;
pub(super) const META1_RENAME: u32 = 11_000;
pub(super) const META1_UNLINK: u32 = 13_000;
