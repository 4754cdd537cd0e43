//! Connection pooling, reconnect backoff, reachability probes and the renewal of certificates.

mod backoff;
mod expected;
mod peer;
mod pool;
mod probe;
mod renewal;

pub use expected::ExpectedMinion;
pub use peer::PoolSettings;
pub use pool::Pool;
pub use probe::probe;
pub use renewal::Renewer;
