//! POSIX operations on names and attributes, each a function over a transaction or a view (N1).
//!
//! Each file holds one operation or a small family. Client kernels check permissions. All other
//! POSIX rules are checked here.

pub mod acl;
pub mod directory;
pub mod fix;
pub mod link;
pub mod lookup;
pub mod make;
pub mod open;
pub mod outbox;
pub mod rename;
pub mod session;
pub mod setattr;
pub mod xattr;
