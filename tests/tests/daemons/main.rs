//! Tests the programs' operator interface: settings, logs, file modes and versions.

mod logs;
mod private;
mod quickstart;
mod settings;
mod version;
