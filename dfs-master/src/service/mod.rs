//! The RPC services for clients, minions and administration. They combine the features' calls.

mod acquire;
mod admin;
mod alarms;
mod caller;
mod change;
mod control;
mod events;
mod hot;
mod late;
mod listing;
mod locator;
mod master;
pub(crate) mod overview;
mod preload;
mod snapshots;
mod watch;
mod write_behind;

pub use caller::MasterService;
pub use control::ControlService;
pub use overview::AdminService;

pub use locator::LocatorService;
pub(crate) use preload::preloaded;
