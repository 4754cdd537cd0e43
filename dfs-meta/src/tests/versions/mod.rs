//! Tests the causes that old versions record, and the versions that a forget deletes.

mod commands;
mod ends;
mod forget;
mod index;
mod pins;
mod random;
mod script;
mod trash;
