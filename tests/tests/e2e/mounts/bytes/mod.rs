//! Tests the coherence of file data across mounts.

mod append;
mod mapping;
mod random_ops;
mod registers;
mod replace;
mod small;
