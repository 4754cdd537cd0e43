//! Installs the products of `scripts/package` on a fresh Debian system. The tests need root.

mod container;
mod debian;
mod install;
mod systemd;
mod upgrade;
