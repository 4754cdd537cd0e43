//! The master's write-ahead log and its Raft group, with openraft behind a facade.
//!
//! - `journal` decides when entries are synced. `log`, `segment`, `reading`, `recover` and `shipping` handle their files.
//! - `types`, `shared`, `store`, `machine` and `network` implement openraft's traits.
//! - `transfer` sends entries and images, `arrival` loads an image, and `arrears` tracks lagging members.
//! - `retention` returns the space of the log and of the tables.
//! - `group`, `term`, `receive`, `history` and `peers` are the facade. They expose no openraft type.
//!
//! The version of openraft is exact, because its patch releases change its interface and timing. The messages
//! between masters have their own types, but logs hold memberships in its encoding, which a test pins.
//! Version 0.9 waits for one sync for each entry, and lacks pre-votes and handovers. tikv's `raft` would need
//! another driver, and other entry ids and memberships on disk.
//!
//! These guards cover the known defects of openraft. Review each when upgrading it.
//!
//! | | limit or defect of openraft | guard |
//! |---|---|---|
//! | G2 | It takes an image only as a whole, and dfs must switch tables and log in a fixed order. | An image bypasses openraft: the receiver loads it, and switches to it during a reopen. A log without the tables' last entry is dropped. |
//! | G3 | The reply to a heartbeat can wait for the follower's disk. Slow syncs then block reads and writes. | The receiver answers a heartbeat of its current leader at once, and passes it on afterwards. |
//! | G4 | A leader never resigns after the loss of its majority. | It reopens after three election timeouts without a majority, or if it still leads 1 s after a handover. |
//! | G6 | Version 0.10.0-alpha.37 could send an old vote with a later leader's commit. | The receiver rejects a message that names an entry after its sender's vote. |
//! | G7 | That version could read the log during a purge, and send entries with a gap. | The receiver rejects entries that do not follow their predecessor. |
//! | G8 | It knows only recorded addresses, but recording a new one may need that member. A failover can leave a joint membership. | Each call looks up the address. Changes are conditional and serial, and first finish a joint membership. A leader hands over before its removal. |
//! | G9 | A candidate starts over after its timeout, so slow disks make every election fail. | A vote takes one sync of `log/vote`. Without a leader, the election timeout grows to four of the majority's syncs, up to 10 s. An elected master does not reopen for that. |
//! | G10 | Lease reads and log reversion are unsafe, and `await_ready` can hang. | dfs uses none of them. |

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
