//! Connection pooling, reconnect backoff, the search for the leading master, reachability probes and
//! the renewal of certificates.

mod expected;
mod leader;
mod masters;
mod peer;
mod pool;
mod probe;
mod remembered;
mod renewal;

pub use expected::ExpectedMinion;
pub use masters::{Masters, Target};
pub use peer::PoolSettings;
pub use pool::Pool;
pub use probe::probe;
pub use remembered::Remembered;
pub use renewal::Renewer;
