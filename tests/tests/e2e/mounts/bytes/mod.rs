//! Tests the coherence of file data across mounts.

mod append;
mod mapping;
mod registers;
mod replace;
mod small;
