//! Tests heavy concurrent namespace changes from several mounts.

mod elsewhere;
mod listing;
mod storms;
