//! State for readdir: the buffered entries of open directories, and the listings that the kernel
//! caches.

mod listed;
mod open;

pub(crate) use listed::{Listed, Names};
pub(crate) use open::{AFTER_DOT, AFTER_DOTS, OpenDirectory, Window, cookie_before, offset_after};
