//! The RPC services for clients, minions and administration. They combine the features' calls.

mod acquire;
mod admin;
mod alarms;
mod change;
mod control;
mod late;
mod locator;
mod master;
mod write_behind;

pub use admin::AdminService;
pub use control::ControlService;
pub use master::MasterService;

pub use locator::LocatorService;
