//! State for readdir: the buffered entries of open directories, the listings that the kernel
//! caches, and the callers that need attributes.

mod listed;
mod open;
pub(crate) mod reading;

pub(crate) use listed::{Callers, Listed, Names};
pub(crate) use open::{AFTER_DOT, AFTER_DOTS, OpenDirectory, Window, cookie_before, offset_after};
pub(crate) use reading::BareReply;
