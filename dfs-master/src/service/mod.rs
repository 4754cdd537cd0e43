//! The master's three RPC services, for clients, minions and administration.

mod admin;
mod change;
mod control;
mod counted;
mod footprint;
mod grace;
mod locks;
mod master;
mod share;
mod space;
mod standby;

pub use admin::AdminService;
pub use control::ControlService;
pub use counted::Counted;
pub use master::MasterService;
