//! An open file: its cached content and its uncommitted writes.
//!
//! All handles of an inode share one [`File`]. Reads layer dirty data over in-flight data over
//! committed data. A mutex, the *lane*, serialises all changes to the inode in request order (D7).
//!
//! On the write path, each module calls only later ones: `sync`, `flush`, `commit`, `send`, `state`.

mod commit;
mod copy;
mod defer;
mod flush;
mod inherit;
mod lease;
mod load;
mod locks;
mod quota;
mod range;
mod seek;
mod send;
mod setattr;
mod state;
mod sync;

pub use lease::Waiting;
pub(crate) use load::Use;
pub(crate) use locks::is_locked;
pub(crate) use quota::ignore_quota_error;
pub use seek::Seek;
pub(crate) use state::File;
