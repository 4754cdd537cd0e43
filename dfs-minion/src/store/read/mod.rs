//! The block read path.

mod lend;
mod pieces;

pub(crate) use pieces::READ_BYTES_MAX;
pub(super) use pieces::{Buffers, ReadFailure};
