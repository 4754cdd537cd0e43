//! The figures of dfs in bench/results.md, rounded to two digits.
//!
//! `scripts/bench --peers` writes this file together with that table. Do not edit it.

pub(super) const SEQWRITE: u32 = 150;
pub(super) const SEQREAD_COLD: u32 = 460;
pub(super) const RANDWRITE_FSYNC_1: u32 = 830;
pub(super) const SMALL_WRITE: u32 = 1_400;
pub(super) const SMALL_READ_COLD: u32 = 4_900;
pub(super) const META1_CREATE: u32 = 5_200;
pub(super) const META1_RENAME: u32 = 7_200;
pub(super) const META1_UNLINK: u32 = 8_400;
