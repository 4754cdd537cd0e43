//! Format levels: a leader logs a command only when all masters can apply it.

use super::state::Leadership;
use dfs_proto::error::FsError;

/// The first level with acquisitions.
pub(crate) const ACQUIRE_LEVEL: u32 = 2;
/// The first level with resumed sessions, machines and the event log.
pub(crate) const MACHINES_LEVEL: u32 = 3;
/// The first level with lapses and late changes.
pub(crate) const LATE_LEVEL: u32 = 4;
/// The first level with chapters.
pub(crate) const CHAPTER_LEVEL: u32 = 5;
/// The first level with the records of mounts and notifications, and with pins.
pub(crate) const UPKEEP_LEVEL: u32 = 6;
/// The first level with stripes.
pub(crate) const COLD_LEVEL: u32 = 6;
/// The first level in which a session loses the locks of single files.
pub(crate) const LOST_LOCKS_LEVEL: u32 = 7;
/// The first level with bounded commands, and with the index of changes.
pub(crate) const SIZE_LEVEL: u32 = 8;
/// The first level with the trash, the options of off-site backups, whiteouts, and late changes beside added names.
pub(crate) const TRASH_LEVEL: u32 = 9;

impl Leadership {
    /// Fails while a master that answers has a lower level.
    pub(crate) fn require_level(&self, level: u32) -> Result<(), FsError> {
        let levels = self.host.group.peers.answering(|state| state.format_level);
        match levels.iter().all(|theirs| *theirs >= level) {
            true => Ok(()),
            false => Err(FsError::Invalid(
                "a master runs an earlier release; upgrade all masters first".to_owned(),
            )),
        }
    }
}
