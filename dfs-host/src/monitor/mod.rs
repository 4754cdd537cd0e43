//! Monitoring of a daemon: counters for hot paths, and an HTTP endpoint for Prometheus and browsers.
//!
//! A request only adds to atomic counters. Names, labels and gauges are produced during a scrape.

mod address;
mod counters;
mod endpoint;
mod scrape;
mod site;

pub use address::{MetricsAddress, note_url, noted_url};
pub use counters::{Counters, Histogram, Latencies, Operation, Timer};
pub use endpoint::{Endpoint, EndpointError};
pub use prometheus_client::metrics::counter::Counter;
pub use scrape::Scrape;
pub use site::{Reply, Site};
