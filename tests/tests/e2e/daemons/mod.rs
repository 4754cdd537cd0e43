//! Tests the programs' operator interface: settings, logs, file modes and versions.

mod installed;
pub(crate) mod integrations;
mod logs;
mod metrics;
pub(crate) mod page;
mod private;
mod quickstart;
mod settings;
mod terminal;
mod top;
pub(crate) mod up;
mod version;
