//! The part on each node: one mount, and a CSI plugin that binds its directories into pods.

mod binds;
mod messages;
mod plugin;
mod pod;
mod settings;

pub(crate) use pod::{check, run};
pub(crate) use settings::Settings;
