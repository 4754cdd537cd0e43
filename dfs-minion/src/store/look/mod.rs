//! Verifies replicas by reading their files rather than trusting cached state.

mod pieces;
mod replica;

pub(crate) use replica::Depth;
