//! Sums the bytes and files of a tree for `dfs du`, in bounded steps and bounded memory.

mod lanes;
mod walk;
#[cfg(test)]
mod walk_tests;

pub use walk::Walk;
