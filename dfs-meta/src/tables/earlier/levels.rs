//! The format levels of earlier releases. The applier retains the rule that precedes each.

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
