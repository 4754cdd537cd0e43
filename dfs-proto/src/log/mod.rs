//! The master's log as others than the master know it: its records, as they stand in its segments,
//! and what is said of the keepsakes that minions have of it.

pub mod record;
mod standby;

pub use standby::{
    BackupPart, Keep, Keeping, Kept, STANDBY_PART_MAX, SnapshotPart, StandbyCopy, StandbyFile,
    StandbyStatus, StreamSpot,
};
