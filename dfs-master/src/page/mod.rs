//! The master's part in the console: its own read-only page, and the samples behind the charts.
//!
//! dfs-console has the views. The page has no login, so it gets no names of files or users.

mod routes;
mod sampler;

pub use routes::Page;
pub(crate) use sampler::sample;
