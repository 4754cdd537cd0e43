//! The file system as a library: one session with a master, caches, the read and the write path.
//!
//! [`Dfs`] has one method for each call of a file system and speaks inodes, names and bytes; no
//! FUSE type and no errno appears here, so that a mount, a gateway or a tool can stand on it alike.

mod cache;
mod cache_grant;
mod cache_holder;
mod core;
mod error;
mod file;
mod fs;
mod handle;
mod link;
mod locks;
mod names;
mod read;
mod settings;
mod table;
mod tasks;
mod write;

pub use cache_grant::{CacheGrant, FoundAcl, Kept, absence};
pub use cache_holder::CacheHolder;
pub use error::Error;
pub use file::{Seek, Waiting};
pub use fs::{Dfs, OpenHow, Opened};
pub use handle::OpenFile;
pub use link::Wait;
pub use locks::Locked;
pub use settings::Settings;

// A trait cannot have a deprecated alias, so its released name is a hidden re-export.
#[doc(hidden)]
pub use cache_holder::CacheHolder as Audience;

/// The released name of [`CacheGrant`].
#[deprecated(note = "use `CacheGrant`")]
pub type Vouch<'a> = CacheGrant<'a>;
