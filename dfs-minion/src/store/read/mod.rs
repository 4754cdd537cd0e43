//! The block read path and its buffer pool.

mod buffers;
mod lend;
mod pieces;

pub(super) use buffers::Buffers;
pub(crate) use pieces::READ_BYTES_MAX;
pub(in crate::store) use pieces::ReadFailure;
