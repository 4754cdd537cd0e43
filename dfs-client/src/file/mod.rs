//! An open file: its cached content and its uncommitted writes.
//!
//! All handles of an inode share one [`File`]. Reads layer dirty data over in-flight data over
//! committed data. A mutex, the *lane*, serialises the commits. Other changes follow the earlier ones (D7).
//!
//! On the write path, each module calls only later ones: `sync`, `redo`, `flush`, `commit`, `merge`, `send`, `state`.

pub(crate) mod acquire;
mod bursts;
mod commit;
mod copy;
pub(crate) mod core;
mod defer;
pub(crate) mod draft;
pub(crate) mod flush;
mod inherit;
mod late;
mod lease;
mod load;
mod locks;
mod merge;
mod open;
pub(crate) mod predict;
pub(crate) mod redo;
mod seek;
pub(crate) mod send;
mod setattr;
mod snapshots;
mod state;
mod sync;
pub(crate) mod table;

pub(crate) use flush::Put;
pub use lease::Waiting;
pub(crate) use load::Use;
pub(crate) use locks::is_locked;
pub use seek::Seek;
pub(crate) use send::ignore_quota_error;
pub use snapshots::SnapshotFile;
pub(crate) use state::File;
