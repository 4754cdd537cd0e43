//! Connection pooling, reconnect backoff and reachability probes.

mod backoff;
mod peer;
mod pool;
mod probe;

pub use peer::PoolSettings;
pub use pool::Pool;
pub use probe::probe;
