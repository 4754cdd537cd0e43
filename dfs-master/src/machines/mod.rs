//! The cluster by host names: the list of machines, their reservations, addresses and mounts, the event log and notifications.

pub(crate) mod absence;
pub(crate) mod duties;
pub(crate) mod events;
mod list;
pub(crate) mod mounts;
pub(crate) mod notify;
pub(crate) mod reach;
pub(crate) mod recovered;
pub(crate) mod trials;

pub(crate) use absence::hindrances;
pub(crate) use list::{find, fleet, list};
