//! Tests the state machine through its commands, against models and oracles.

mod apply;
mod bounds;
mod differences;
mod fragmentation;
mod gathering;
mod hostile;
mod large_files;
mod model;
mod policies;
mod redo;
mod versions;
