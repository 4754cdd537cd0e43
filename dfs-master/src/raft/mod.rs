//! The master's write-ahead log and its Raft group, with openraft behind a facade.
//!
//! - `journal` decides when entries are synced. `log`, `segment`, `reading`, `recover` and `shipping` handle their files.
//! - `types`, `shared`, `store`, `machine` and `network` implement openraft's traits.
//! - `transfer` sends entries and images, `arrival` loads an image, and `arrears` tracks lagging members.
//! - `retention` returns the space of the log and of the tables.
//! - `group`, `term`, `receive`, `history` and `peers` are the facade. They expose no openraft type.
//!
//! docs/internals/masters.md lists the guards around openraft, such as G2.

mod arrears;
mod arrival;
mod fault;
mod group;
mod history;
#[cfg(any(test, fuzzing))]
pub(crate) mod hostile;
mod image;
mod journal;
mod log;
mod machine;
mod network;
mod peers;
mod reading;
mod receive;
mod recover;
mod retention;
mod segment;
mod shared;
pub(crate) mod shipping;
mod store;
mod term;
mod transfer;
mod types;

#[cfg(test)]
mod log_tests;

pub use arrears::{STALL, disk_fault, is_stalled};
pub use fault::{GroupError, LogError};
pub use group::{ELECTION_TIMEOUT_MIN, Group, Opening, Origin};
pub use image::ImageParts;
pub use peers::{ANSWERS_FOR, Contact, Peer, Peers};
pub use receive::Staged;
pub use shipping::{Copied, Kinship, place_segment, rebuild, seize};
pub use term::{Answered, MemberChange, Replication, Term};
