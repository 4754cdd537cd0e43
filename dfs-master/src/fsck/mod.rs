//! Serves `dfs check`, for the blocks and for the tables.

pub(crate) mod blocks;
pub(crate) mod tables;

pub use tables::Runs;
