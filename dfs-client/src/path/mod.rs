//! The file system by path, for threads that block: [`FileSystem`] and its [`File`].
//!
//! The master trusts a client to check permissions. For a mount the kernel does that, and here
//! `cluster` does. The `dfs` command copies trees with the same code, through [`parts`].

mod bulk;
#[expect(missing_docs, reason = "only part of the hidden `parts`")]
mod cluster;
mod connection;
mod file;
mod filesystem;
mod moves;
mod parallel;
mod publish;
mod resolve;
#[expect(missing_docs, reason = "only part of the hidden `parts`")]
mod rights;
#[expect(missing_docs, reason = "only part of the hidden `parts`")]
mod session;
mod snapshots;
#[expect(missing_docs, reason = "most is only part of the hidden `parts`")]
mod tree;

pub use bulk::{Bulk, BulkError, Content};
pub use connection::Options;
pub use file::{File, Mode};
pub use filesystem::FileSystem;
pub use tree::{DirEntry, Metadata};

#[doc(hidden)]
/// The parts from which the `dfs` command builds its copies. They may change in any release.
pub mod parts {
    pub use super::{
        cluster::{ATTEMPTS_MAX, Remote},
        moves::remove_tree,
        parallel::for_each,
        resolve::LINKS_MAX,
        rights::{Rights, acl_of, for_anyone, give, is_refusal, set_rights},
        session::{Session, Threads, this_user},
        tree::{Directory, Draft, Inode, Source, Stat, Update, check_regular, draft_name, unless},
    };
}
