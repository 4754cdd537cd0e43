//! The file system by path, for threads that block: [`FileSystem`] and its [`File`].
//!
//! The master trusts a client to check permissions. For a mount the kernel does that, and here
//! `cluster` does. The `dfs` command copies trees with the same code, through [`parts`].

#[expect(missing_docs, reason = "only part of the hidden `parts`")]
mod cluster;
mod connection;
mod file;
mod filesystem;
mod metadata;
mod resolve;
#[expect(missing_docs, reason = "only part of the hidden `parts`")]
mod rights;
#[expect(missing_docs, reason = "only part of the hidden `parts`")]
mod session;
#[expect(missing_docs, reason = "only part of the hidden `parts`")]
mod tree;

pub use connection::Options;
pub use file::{File, Mode};
pub use filesystem::FileSystem;
pub use metadata::{DirEntry, Metadata};

#[doc(hidden)]
/// The parts from which the `dfs` command builds its copies. They may change in any release.
pub mod parts {
    pub use super::{
        cluster::Remote,
        resolve::LINKS_MAX,
        rights::{Rights, acl_of, for_anyone, give, is_refusal, set_rights},
        session::{Session, Threads, this_user},
        tree::{Directory, Draft, Inode, Source, Stat, Update, check_regular, draft_name, unless},
    };
}
