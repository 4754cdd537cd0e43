//! `dfs status`: reports the cluster's state as text or JSON.

mod command;
#[cfg(test)]
pub(crate) mod health_tests;
mod json;
mod page;
mod reach;

pub(crate) use command::{after_start, run};
pub(crate) use json::{masters as masters_json, minions as minions_json};
pub(crate) use page::{failed_disks, minions};
pub(crate) use reach::check_reach;
