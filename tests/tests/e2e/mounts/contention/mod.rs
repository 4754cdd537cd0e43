//! Tests heavy concurrent namespace changes from several mounts.

mod isolation;
mod listing;
mod storms;
