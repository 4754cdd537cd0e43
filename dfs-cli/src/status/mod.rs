//! `dfs status`: reports the cluster's state as text or JSON.

mod command;
mod health;
mod json;
mod page;
mod reach;

pub(crate) use command::run;
pub(crate) use page::{failed_disks, is_drained, minions};
pub(crate) use reach::Reach;

#[cfg(test)]
pub(crate) use health::tests;
