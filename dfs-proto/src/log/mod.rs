//! The record format of the master's log, and the messages that replicate it to standby minions.

mod mark;
pub mod record;
mod standby;

pub use mark::{Chapter, Mark, SignedMark};
pub use standby::{
    BackupPart, Kept, LogEnd, LogReceipt, STANDBY_PART_MAX, SnapshotPart, StandbyCopy, StandbyFile,
    StandbyReply, StandbyRequest, StandbyStatus, StreamSpot,
};
