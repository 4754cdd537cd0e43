//! The formats of earlier releases, whose stored data every build must open.
//!
//! Old rows stay in the tables until they change. Each version has only added fields at the end of its row,
//! so a constant lists, from version 1 on, the encoding of the fields that each version lacks.
//!
//! Old rules apply only to the end of an old log, standby copy or backup, because a leader first raises the
//! level to [`Level::PREVIOUS`](super::level::Level::PREVIOUS).

use crate::tables::level::Level;

impl Level {
    /// A session may have any number of locks, which change in steps.
    pub const MANY_LOCKS: Level = Level(10);
    /// A wrong clock neither freezes times nor expires snapshots.
    pub const WRONG_CLOCKS: Level = Level(10);
    /// Quotas have defaults, count extended attributes, and return with an undo.
    pub const QUOTA_RULES: Level = Level(11);
    /// A squashed root has only the permissions of user 65534.
    pub const FULL_SQUASH: Level = Level(11);
    /// Scattered stretches have marks, and blocks count their lost bytes.
    pub const GATHERING: Level = Level(12);
    /// A conflict copy takes any number of extents.
    pub const WHOLE_CONFLICTS: Level = Level(12);
    /// Moved bytes stay for a backup, and a restored open block accepts its moved replicas.
    pub const BACKUPS: Level = Level(14);
    /// The trash receives a file that `dfs put` or `dfs get` replaces.
    pub const TRASHING_RENAME: Level = Level(14);
}
type Ends = &'static [&'static [u8]];

/// Version 1 predates directory policies.
pub(super) const BLOCK: Ends = &[&[1, 0, 0]];
pub(super) const FRAGMENTED: Ends = &[&[0]];
/// Version 2 has no exclusion, and version 1 no policy either.
pub(super) const INODE: Ends = &[&[0; 2], &[0]];
pub(super) const MINION: Ends = &[&[0; 2], &[0]];
pub(super) const OPEN: Ends = &[&[0; 2], &[0]];
pub(super) const PINS: Ends = &[&[0]];
pub(super) const SESSION: Ends = &[&[0; 5], &[0; 4], &[0; 3], &[0; 2], &[0]];
/// Version 1 propagated only quotas.
pub(super) const UNCOUNTED: Ends = &[&[0]];
