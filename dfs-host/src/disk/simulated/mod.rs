//! An in-memory disk that simulates lost and torn writes, I/O errors, ENOSPC and bit rot.
//!
//! The same seed and calls produce the same run. Durable and visible bytes share pages, so a crash costs
//! microseconds and a test can try thousands per second. `content` defines the crash models of bytes and
//! names.

mod content;
mod disk;
mod fault;
mod pages;
mod state;

pub use disk::SimulatedDisk;
pub use fault::Fault;
pub use state::Crash;

#[cfg(test)]
mod simulated_tests;
