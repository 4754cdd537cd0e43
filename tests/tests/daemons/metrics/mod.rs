//! Tests the daemons' metrics, and the HTTP endpoint that serves them.

mod endpoint;
pub(crate) mod scrape;
mod values;
