//! Volumes: directories that at most one mount may change, and whose past leaves by whole instants.
//!
//! A volume's directory has a quota, so each inode's row leads to the volumes above it.
//! docs/internals/volumes.md has the invariants V5 to V8.

pub mod change;
pub mod fence;
pub mod rows;
