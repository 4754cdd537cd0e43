//! Confines a client to its rights: one subtree, read-only access, and a squashed root user (T5).
//!
//! The subtree's directory has a quota, its *mark*. An inode is inside if its chain of quotas
//! includes the mark. The master answers for any other inode as for a deleted one.
//!
//! The client knows the subtree's directory as the root inode, as after chroot(2). Requests and
//! replies are translated here, so clients need no option and cannot name a directory above.

mod batch;
mod bounds;
mod change;
mod reply;
mod request;

pub(crate) use request::is_strictly_below;
pub(super) use request::{admit as admit_master, admit_admin};
