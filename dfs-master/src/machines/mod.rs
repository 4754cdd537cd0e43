//! The cluster by host names: the list of machines, their maintenance times and addresses, and the event log.

pub(crate) mod absence;
pub(crate) mod duties;
pub(crate) mod events;
mod hindrances;
mod list;
pub(crate) mod reach;

pub(crate) use hindrances::hindrances;
pub(crate) use list::{find, fleet};
