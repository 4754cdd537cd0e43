//! Links to many peers that are kept alive.

mod backoff;
mod peer;
mod pool;
mod probe;

pub use peer::PoolSettings;
pub use pool::Pool;
pub use probe::probe;
