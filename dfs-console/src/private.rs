//! The parts of the views that name files and users. Only `dfs console` provides them.

use dfs_proto::{
    name::Name,
    service::{PastEntry, Usage},
    time::Timestamp,
};

/// The knowledge of the caller's own machine and identity.
pub struct Private<'a> {
    /// The name of a user on this machine.
    pub user_name: fn(u64) -> String,
    /// Spells the `dfs undo` of a path from the root.
    pub undo: &'a dyn Fn(&[u8]) -> String,
    /// The directory of Space, or the reason why it cannot be counted.
    pub tree: Option<Result<Tree, String>>,
    /// The directory of History, or the reason why it cannot be read.
    pub removed: Option<Result<Removed, String>>,
}

/// The sums of a directory, as far as they are counted.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    /// Distinguishes this count from later ones.
    pub number: u64,
    /// The start of the count.
    pub began: Timestamp,
    /// The subdirectories. The entry without a name has the directory's own files.
    pub directories: Vec<(Option<Name>, Usage)>,
    /// The sums by user id. They are counted after the directories.
    pub owners: Vec<(u64, Usage)>,
    /// Whether the directories have their final sums.
    pub has_directories: bool,
    /// Whether the owners have their final sums.
    pub has_owners: bool,
    /// The number of subtrees that the caller may not read.
    pub unreadable: u64,
}

/// The past of a directory.
#[derive(Clone, Debug, Default)]
pub struct Removed {
    /// The removed names that a snapshot still has.
    pub entries: Vec<PastEntry>,
    /// Whether the search has stopped before the last name.
    pub is_partial: bool,
    /// The first present subdirectories.
    pub subdirectories: Vec<Name>,
    /// Whether there may be further ones.
    pub has_more_subdirectories: bool,
}
