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
    /// A directory's policies return with an undo.
    pub const RETURNING_POLICIES: Level = Level(15);
    /// A conflict copy has the extended attributes of its file.
    pub const CONFLICT_XATTRS: Level = Level(15);
    /// A clone omits the old extended attributes that are closed to its user.
    pub const CLOSED_XATTRS: Level = Level(15);
    /// The level of the previous release. A leader raises an older one to it before it serves.
    pub const PREVIOUS: Level = Level(14);
    /// The level of this build. It also has the owners of volumes, renames of unnamed files, and redo blocks.
    pub const LATEST: Level = Level(15);
}

row!(Level, "format level", (): () => Key::Counter(Counter::Level));

/// Whether the rules of a level apply.
pub fn has(read: &impl Rows, level: Level) -> Result<bool, Damage> {
    Ok(read.row::<Level>(())? >= Some(level))
}
