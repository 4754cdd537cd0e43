//! The shared types and the wire protocol of dfs.
//!
//! Layers 0 to 2 define ids, names, attributes, extents and errors. Layer 3 defines the tarpc
//! services, and layer 4 the frames that carry them over a socket. Only that layer reads a clock or
//! an identity's folder. The crate holds no policy.

pub mod activity;
pub mod attr;
pub mod block;
pub mod block_file;
mod bounded;
pub mod change;
pub mod checksum;
pub mod cold;
pub mod error;
pub mod extent;
#[cfg(any(test, fuzzing))]
pub mod hostile;
#[cfg(test)]
mod hostile_tests;
pub mod id;
pub mod log;
pub mod minion;
pub mod mount;
pub mod name;
pub mod payload;
pub mod service;
pub mod session;
pub mod time;
pub mod timing;
pub mod view;
pub mod volume;
pub mod wire;
