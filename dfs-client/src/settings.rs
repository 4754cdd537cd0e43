//! Client configuration: master addresses, the operation timeout and memory limits.

use std::time::Duration;

/// Client configuration. `Settings::default()` suits a mount on an ordinary machine.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Addresses of the master, in the form of `dfs_proto::wire::Address`; the first that answers
    /// is used.
    pub master: Vec<String>,
    /// The machine this runs on: replicas on it are preferred.
    pub host: String,
    /// A description for `dfs status`, such as `mount of /home/ann/dfs`.
    pub purpose: String,
    /// The total time after which an operation fails, or [`Settings::NO_TIMEOUT`].
    pub operation_timeout: Duration,
    /// The read cache size in bytes, including read-ahead.
    pub cache_bytes: u64,
    /// Bytes written and not yet committed, over all files; writers wait above it.
    pub dirty_bytes: u64,
    /// The maximum read-ahead of one stream, in bytes.
    pub read_ahead_bytes: u64,
}

impl Settings {
    /// The operation timeout of a client whose operations wait until they are answered.
    pub const NO_TIMEOUT: Duration = Duration::from_secs(30 * 365 * 86_400);
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            master: vec!["127.0.0.1:7400".to_owned()],
            host: String::new(),
            purpose: "library".to_owned(),
            operation_timeout: Duration::from_secs(75),
            cache_bytes: 256 << 20,
            dirty_bytes: 64 << 20,
            read_ahead_bytes: 32 << 20,
        }
    }
}
