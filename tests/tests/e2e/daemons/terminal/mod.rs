//! Tests man pages, completion, listings, progress and the benchmark.

mod bench;
mod completion;
mod listings;
mod manual;
mod progress;
