//! The dfs client library: a session with the master, caches, and the read and write paths.
//!
//! Most programs want [`FileSystem`], which works by path like `std::fs`.
//!
//! Below it, [`Dfs`] has one asynchronous method per file system call, in terms of inodes, names and
//! bytes. It checks no permissions and uses no FUSE types, so a mount or a gateway can build on it.

mod cache;
mod cache_holder;
mod call;
mod error;
mod file;
mod fs;
mod link;
mod outbox;
mod path;
mod program;
mod read;
mod record;
mod settings;
mod tasks;
mod write;

pub use cache::erase_disk_cache;
pub use cache_holder::{CacheHolder, NoCache};
pub use call::Call;
pub use dfs_host::journal::Journal;
pub use dfs_proto::wire::Keyring;
pub use error::{Error, HandoverError};
pub use file::{Seek, SnapshotFile, Waiting};
pub use fs::{
    Dfs,
    cache_grant::{CacheGrant, FoundAcl, Kept, absence},
    handle::OpenFile,
    handover::Handover,
    listing::DirectoryHandle,
    locks::Locked,
    open::{OpenHow, Opened},
    stalled::Naming,
    succession::{Resumed, Successor},
};
pub use link::{ActivitySource, Wait};
pub use outbox::{SavedChanges, saved_changes};
#[doc(hidden)]
pub use path::parts as tree;
pub use path::{Bulk, BulkError, Content, DirEntry, File, FileSystem, Metadata, Mode, Options};
pub use program::Program;
pub use settings::Settings;
