//! The master's read-only page for a browser.
//!
//! The master renders the whole page, including its plots; the script only fetches it again.
//! The page has no login, so it shows no file names, disk ids or session ids. maud escapes all
//! text, and nothing in this module bypasses it.

mod document;
mod history;
mod machines;
mod masters;
mod parts;
mod plot;
mod quotas;
mod replication;
mod routes;
mod tables;
mod used_space;
mod verdict;

pub use routes::Page;
