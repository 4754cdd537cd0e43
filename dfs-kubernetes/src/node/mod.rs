//! The part on each node: one mount, and a CSI plugin that binds its directories into pods.

mod binds;
mod messages;
mod mounts;
mod ownership;
mod plugin;
mod pod;
mod settings;
mod subpaths;
mod turn;

pub(crate) use pod::run;
pub(crate) use settings::Settings;
