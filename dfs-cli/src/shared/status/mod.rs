//! `dfs status`: reports the cluster's state as text or JSON.

#[cfg(test)]
pub(crate) mod health_tests;
pub(crate) mod json;
pub(crate) mod page;
pub(crate) mod reach;
pub(crate) mod snapshots;

pub(crate) use json::{masters as masters_json, minions as minions_json};
pub(crate) use page::{failed_disks, minions};
pub(crate) use reach::check_reach;
