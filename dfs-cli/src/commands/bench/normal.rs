//! The figures of dfs in bench/results.md, rounded to two digits.
//!
//! `scripts/bench --peers` writes this file together with that table. Do not edit it.

pub(super) const SEQWRITE: u32 = 290;
pub(super) const SEQREAD_COLD: u32 = 830;
pub(super) const RANDWRITE_FSYNC_1: u32 = 260;
pub(super) const SMALL_WRITE: u32 = 5_900;
pub(super) const SMALL_READ_COLD: u32 = 8_600;
pub(super) const META1_CREATE: u32 = 12_000;
pub(super) const META1_RENAME: u32 = 15_000;
pub(super) const META1_UNLINK: u32 = 19_000;
