//! Connection pooling, reconnect backoff, the search for the leading master, reachability probes and
//! the renewal of certificates.

mod leader;
mod masters;
mod peer;
mod pool;
mod probe;
mod remembered;
mod renewal;

pub use masters::{Masters, Padding, Target};
pub use peer::{ExpectedMinion, PoolSettings};
pub use pool::Pool;
pub use probe::{findings, probe};
pub use remembered::Remembered;
pub use renewal::Renewer;
