//! Three clients with write-behind in one tree, and the two rules of late changes.
//!
//! - Rule A: an older change never alters the bytes, names or modes that another client has written.
//! - Rule B: every acknowledged byte is in the tree or with its writer, once, as a whole file.

mod cells;
mod colleague;
mod files;
mod mapping;
mod model;
mod turns;
mod verdict;
mod writes;

pub(crate) use model::Model;
pub(crate) use turns::live;
pub(crate) use verdict::check;
