//! Connection pooling, reconnect backoff, the search for the leading master, reachability probes and
//! the renewal of certificates.

mod expected;
mod leader;
mod masters;
mod padding;
mod peer;
mod pool;
mod probe;
mod remembered;
mod renewal;

pub use expected::ExpectedMinion;
pub use masters::{Masters, Target};
pub use padding::Padding;
pub use peer::PoolSettings;
pub use pool::Pool;
pub use probe::{findings, probe};
pub use remembered::Remembered;
pub use renewal::Renewer;
