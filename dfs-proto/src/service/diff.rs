//! The request and reply that compare two instants of a tree.

use crate::name::Name;
use serde::{Deserialize, Serialize};

/// One of the compared instants.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiffSide {
    /// The snapshot's name in `.snapshot`; `None` for the present.
    pub snapshot: Option<Name>,
    /// This many last names of the path are looked up in the snapshot, and the others in the present.
    pub past_names: u32,
}

/// A request for the next differences at the asker's path.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiffRequest {
    /// Identifies the comparison among those of its caller.
    pub token: u64,
    /// The instants from and to which the tree has changed.
    pub sides: [DiffSide; 2],
    /// The path of the last difference received. Another leader continues after it.
    pub after: Option<Vec<Name>>,
}

/// The result for a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DifferenceKind {
    /// Only the second instant has it.
    Added,
    /// Only the first instant has it.
    Removed,
    /// Its attributes differ.
    Changed,
    /// The user may not read it.
    Denied,
    /// A snapshot has its name, but not its inode.
    Missing,
}

/// A path that differs, or cannot be compared.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// The names below the compared path.
    pub path: Vec<Name>,
    /// The result.
    pub kind: DifferenceKind,
    /// Whether it is a directory.
    pub is_directory: bool,
}

/// The result of about a second of work.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiffPage {
    /// The next differences, in the order of their paths. There may be none before the end.
    pub differences: Vec<Difference>,
    /// The paths that were compared for this page.
    pub compared: u64,
    /// Whether more pages follow.
    pub has_more: bool,
}

impl DiffRequest {
    /// Turns this request into the one for the page after `page`.
    pub fn pass(&mut self, page: &DiffPage) {
        let paths = page.differences.iter().map(|one| &one.path);
        self.after = paths.chain(&self.after).max().cloned();
    }
}
