//! The RPC services for clients, minions and administration. They combine the features' calls.

mod acquire;
mod admin;
mod alarms;
mod caller;
mod change;
mod control;
mod events;
mod facts;
mod hot;
mod late;
mod listing;
mod locator;
mod master;
mod overview;
mod past;
mod preload;
mod redo;
mod survey;
pub(crate) mod verdict;
mod watch;
mod write_behind;

pub use caller::MasterService;
pub use control::ControlService;
pub use overview::AdminService;

pub use locator::LocatorService;
pub(crate) use preload::preloaded;
