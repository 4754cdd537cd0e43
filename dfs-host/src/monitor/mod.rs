//! Monitoring of a daemon: counters for hot paths, and an HTTP endpoint for Prometheus and browsers.
//!
//! A request only adds to atomic counters. Names, labels and gauges are produced during a scrape.

mod counters;
mod endpoint;
mod scrape;

pub use counters::{Counters, Histogram, Latencies, Operation, Timer};
pub use endpoint::{Endpoint, EndpointError, MetricsAddress, Reply, Site, note_url, noted_url};
pub use prometheus_client::metrics::counter::Counter;
pub use scrape::Scrape;
