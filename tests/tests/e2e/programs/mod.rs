//! Runs large applications on a mount. Only `scripts/test --long` installs and runs them.

mod builds;
mod databases;
mod postgres;
