//! The logged format level (`C L`), which selects the applier's rules from level 10 on.
//!
//! A new rule asks [`has`], and retains the old one for earlier entries. Masters of different builds
//! then apply one log alike (M10).

use super::{
    damage::Damage,
    key::{Counter, Key},
    row::row,
    txn::Rows,
};
use serde::{Deserialize, Serialize};

/// A format level, and the row with the highest one that all masters have shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Level {
    /// A session may have any number of locks, which change in steps.
    pub const MANY_LOCKS: Level = Level(10);
    /// A wrong clock neither freezes times nor expires snapshots.
    pub const WRONG_CLOCKS: Level = Level(10);
    /// Old rows are evicted by their cause.
    pub const SHEDDING: Level = Level(11);
    /// Quotas have defaults, count extended attributes, and return with an undo.
    pub const QUOTA_RULES: Level = Level(11);
    /// A squashed root has only the permissions of user 65534.
    pub const FULL_SQUASH: Level = Level(11);
    /// Scattered stretches have marks, and blocks count their lost bytes.
    pub const GATHERING: Level = Level(12);
    /// A dormant session's silence adds up across leaders.
    pub const SILENCE: Level = Level(12);
    /// A conflict copy takes any number of extents.
    pub const WHOLE_CONFLICTS: Level = Level(12);
    /// A rename can open its file.
    pub const OPENING_RENAME: Level = Level(13);
    /// Moved bytes stay for a backup, and a restored open block accepts its moved replicas.
    pub const BACKUPS: Level = Level(14);
    /// The trash receives a file that `dfs put` or `dfs get` replaces.
    pub const TRASHING_RENAME: Level = Level(14);
    /// A create can depend on a batch that is in flight.
    pub const FOLLOWING: Level = Level(14);
    /// Volumes have owners.
    pub const VOLUMES: Level = Level(15);
    /// A directory's policies return with an undo.
    pub const RETURNING_POLICIES: Level = Level(15);
    /// A conflict copy has the extended attributes of its file.
    pub const CONFLICT_XATTRS: Level = Level(15);
    /// An unnamed file can replace another in one step.
    pub const UNNAMED_RENAME: Level = Level(15);
    /// A clone omits the old extended attributes that are closed to its user.
    pub const CLOSED_XATTRS: Level = Level(15);
    /// The level of this build.
    pub const LATEST: Level = Level(15);
}

row!(Level, "format level", (): () => Key::Counter(Counter::Level));

/// Whether the rules of a level apply.
pub fn has(read: &impl Rows, level: Level) -> Result<bool, Damage> {
    Ok(read.row::<Level>(())? >= Some(level))
}
