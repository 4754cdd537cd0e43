//! The rows of earlier versions. Each version has only added fields at the end of its row.
//!
//! A constant lists, from version 1 on, the encoding of the fields that each version lacks.

type Ends = &'static [&'static [u8]];

/// Version 1 predates directory policies.
pub(in crate::tables) const BLOCK: Ends = &[&[1, 0, 0]];
pub(in crate::tables) const FRAGMENTED: Ends = &[&[0]];
/// Version 2 has no exclusion, and version 1 no policy either.
pub(in crate::tables) const INODE: Ends = &[&[0; 2], &[0]];
pub(in crate::tables) const MINION: Ends = &[&[0; 2], &[0]];
pub(in crate::tables) const OPEN: Ends = &[&[0; 2], &[0]];
pub(in crate::tables) const PINS: Ends = &[&[0]];
pub(in crate::tables) const SESSION: Ends = &[&[0; 5], &[0; 4], &[0; 3], &[0; 2], &[0]];
/// Version 1 propagated only quotas.
pub(in crate::tables) const UNCOUNTED: Ends = &[&[0]];
