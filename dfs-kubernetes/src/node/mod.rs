//! The part on each node: one mount, and a CSI plugin that binds its directories into pods.

mod binds;
mod mounts;
mod ownership;
mod plugin;
mod pod;
mod settings;

pub(crate) use pod::run;
pub(crate) use settings::Settings;
