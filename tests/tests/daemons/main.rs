//! The programs as an operator meets them: settings, logs, file modes and versions.

mod logs;
mod private;
mod quickstart;
mod settings;
mod version;
