//! The master's RPC services, for clients, minions and administration.

mod admin;
mod behind;
mod capability;
mod change;
mod confine;
mod control;
mod counted;
mod footprint;
mod grace;
mod guard;
mod locks;
mod master;
mod share;
mod space;
mod standby;
pub mod trust;

pub use admin::{AdminService, resume_undo};
pub use control::ControlService;
pub use guard::{Guard, Guarded, Guards};
pub use master::MasterService;
pub use standby::{inquire_at_start, inquire_of_silent};
pub use trust::{JoinService, TrustService};
