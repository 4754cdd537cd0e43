//! State for readdir: the buffered entries of open directories, the listings that the kernel
//! caches, and the callers that need attributes.

mod bare;
mod callers;
mod listed;
mod open;

pub(crate) use bare::BareReply;
pub(crate) use callers::Callers;
pub(crate) use listed::{Listed, Names};
pub(crate) use open::{AFTER_DOT, AFTER_DOTS, OpenDirectory, Window, cookie_before, offset_after};
