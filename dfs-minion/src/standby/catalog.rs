//! Chooses the disk for this minion's standby copy and applies the master's replies to the copy.

use super::copy::{Copy, Refused};
use crate::store::{Drive, Drives};
use dfs_host::disk::is_scarce;
use dfs_proto::{
    id::FilesystemId,
    log::{Kept, LogReceipt, SnapshotPart, StandbyCopy, StandbyFile, StandbyReply, record::Spot},
};
use parking_lot::Mutex;
use std::{io, sync::Arc};
use tokio::time::Instant;

/// Free bytes that must remain for blocks after a part is written.
const LEFT_MIN: u64 = 16 << 20;

/// The outcome of applying a reply from the master.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// The data was processed.
    Here {
        /// Whether the copy has grown, so that the master should learn its new end at once.
        more: bool,
    },
    /// The reply has no new data.
    Nothing,
    /// This minion is not a standby minion.
    Others,
    /// The reply comes from a master that a later one has replaced.
    Replaced {
        /// The later master's epoch.
        by: u64,
    },
    /// No disk has enough free space.
    NoRoom,
}

struct State {
    copy: Option<Copy>,
    drive: Option<Arc<Drive>>,
    last_reply: Instant,
}

/// The standby copy and its disk. All calls block.
pub(crate) struct Catalog {
    drives: Drives,
    state: Mutex<State>,
}

/// Ranks a copy: first by whether it allows recovery, then by recency.
fn rank(copy: &Copy) -> (bool, u64, u64) {
    let kept = copy.kept().unwrap_or_default();
    (kept.snapshot > 0, kept.epoch, kept.index)
}

impl Catalog {
    /// Opens the best standby copy of this file system on these drives, if any.
    pub(crate) fn open(drives: Drives, filesystem: Option<FilesystemId>) -> io::Result<Catalog> {
        let mut state = State {
            copy: None,
            drive: None,
            last_reply: Instant::now(),
        };
        let present = drives.read().clone();
        for drive in filesystem.iter().flat_map(|_| &present) {
            let ours = filesystem.expect("checked above");
            if drive.failed().is_some() {
                continue;
            }
            match Copy::open(Arc::clone(&drive.disk), ours) {
                // A returning disk may hold an old copy that has since been rebuilt on another
                // disk.
                Ok(Some(copy)) if state.copy.as_ref().map(rank) < Some(rank(&copy)) => {
                    state.copy = Some(copy);
                    state.drive = Some(Arc::clone(drive));
                }
                Ok(_) => {}
                // Not fatal: blocks can still be served, and the master sends a new copy.
                Err(error) => tracing::warn!(
                    disk = %drive.path,
                    %error,
                    "the standby copy of the master's log cannot be read"
                ),
            }
        }
        Ok(Catalog {
            drives,
            state: Mutex::new(state),
        })
    }

    /// Returns the progress of the standby copy.
    pub(crate) fn kept(&self) -> Option<Kept> {
        self.state.lock().copy.as_ref()?.kept()
    }

    /// Returns the last receipt that came with the log.
    pub(crate) fn receipt(&self) -> Option<LogReceipt> {
        self.state.lock().copy.as_ref()?.receipt.latest
    }

    /// Describes the standby copy for master recovery.
    pub(crate) fn standby(&self) -> Option<StandbyCopy> {
        let state = self.state.lock();
        let copy = state.copy.as_ref()?;
        let (filesystem, damage) = copy.identity();
        let kept = copy.kept();
        let damage = damage.or_else(|| kept.is_none().then(|| "no data received yet".to_owned()));
        let age = state.last_reply.elapsed().as_millis();
        Some(StandbyCopy {
            filesystem,
            kept: kept.unwrap_or_default(),
            age_ms: u64::try_from(age).unwrap_or(u64::MAX),
            damage,
        })
    }

    /// Reads part of a file of the standby copy.
    pub(crate) fn read(&self, file: StandbyFile, offset: u64) -> io::Result<Vec<u8>> {
        let state = self.state.lock();
        let copy = state.copy.as_ref().ok_or(io::ErrorKind::NotFound)?;
        copy.read(file, offset)
    }

    /// Applies a reply from this file system's master.
    pub(crate) fn take(&self, ours: FilesystemId, answer: StandbyReply) -> io::Result<Taken> {
        let mut state = self.state.lock();
        state.last_reply = Instant::now();
        if state
            .drive
            .take_if(|drive| drive.failed().is_some())
            .is_some()
        {
            state.copy = None;
        }
        match answer {
            StandbyReply::Nothing => Ok(Taken::Nothing),
            StandbyReply::Others => {
                if let (Some(_), Some(drive)) = (state.copy.take(), state.drive.take()) {
                    Copy::wipe(&*drive.disk)?;
                }
                Ok(Taken::Others)
            }
            StandbyReply::Log {
                epoch,
                anew,
                at,
                bytes,
                receipt,
            } => {
                if let Some(by) = state.replaced(epoch, anew)? {
                    return Ok(Taken::Replaced { by });
                }
                let Some(drive) = self.room(&mut state, bytes.0.len() as u64) else {
                    return Ok(Taken::NoRoom);
                };
                if anew || state.copy.is_none() {
                    state.copy = None;
                    state.copy = Some(Copy::begin(Arc::clone(&drive.disk), ours, epoch)?);
                }
                state.take_log(at, &bytes.0, receipt)
            }
            StandbyReply::Snapshot { epoch, part } => self.take_part(&mut state, epoch, &part),
        }
    }

    fn take_part(&self, state: &mut State, epoch: u64, part: &SnapshotPart) -> io::Result<Taken> {
        if let Some(by) = state.replaced(epoch, false)? {
            return Ok(Taken::Replaced { by });
        }
        if self.room(state, part.bytes.0.len() as u64).is_none() {
            return Ok(Taken::NoRoom);
        }
        if let Some(copy) = &mut state.copy {
            copy.take_part(part)?;
        }
        Ok(Taken::Here { more: true })
    }

    /// Returns the standby copy's drive if it has space for `bytes` more. Chooses a drive if there
    /// is no working one.
    fn room(&self, state: &mut State, bytes: u64) -> Option<Arc<Drive>> {
        let works = |drive: &&Arc<Drive>| drive.failed().is_none();
        if state.drive.as_ref().filter(works).is_none() {
            let drives = self.drives.read();
            let working = drives.iter().filter(works);
            state.copy = None;
            // The log's small syncs suit a fast disk, and let hard disks sleep.
            let suits =
                |drive: &Drive| drive.is_fast() && drive.space.room().1 >= 4 * LEFT_MIN + bytes;
            state.drive = working
                .max_by_key(|drive| (suits(drive), drive.space.room().1))
                .cloned();
        }
        let drive = state.drive.clone()?;
        drive.space.taken(bytes);
        (drive.space.room().1 >= LEFT_MIN).then_some(drive)
    }

    /// Syncs pending log writes.
    pub(crate) fn sync(&self) -> io::Result<()> {
        match &mut self.state.lock().copy {
            Some(copy) if copy.is_unsynced() => copy.sync(),
            _ => Ok(()),
        }
    }

    /// Verifies the whole standby copy. A corrupt copy is marked for rebuilding.
    pub(crate) fn verify(&self) -> io::Result<()> {
        let snapshot = match &mut self.state.lock().copy {
            Some(copy) => {
                copy.verify_log()?;
                copy.snapshot()?
            }
            None => None,
        };
        // Read the snapshot without the lock, so that log replication continues.
        if let Some(snapshot) = snapshot
            && !snapshot.is_whole()?
            && let Some(copy) = &mut self.state.lock().copy
        {
            copy.mark_snapshot_corrupt(&snapshot);
        }
        Ok(())
    }

    /// Discards the standby copy after an I/O error, so that it is rebuilt. A disk fault also takes
    /// the drive out of service.
    pub(crate) fn fail(&self, why: &io::Error) {
        let mut state = self.state.lock();
        state.copy = None;
        if let Some(drive) = state.drive.take() {
            if crate::store::is_full(why) {
                drive.space.note_full();
            } else if !is_scarce(why) && why.kind() != io::ErrorKind::NotFound {
                drive.fail(&format!("the standby copy could not be written: {why}"));
            }
        }
    }
}

impl State {
    /// Returns the epoch of a later master that replaced the sender, if any. With `anew`, the
    /// sender's epoch is not recorded, because the stored copy belongs to another log.
    fn replaced(&mut self, epoch: u64, anew: bool) -> io::Result<Option<u64>> {
        let Some(copy) = &mut self.copy else {
            return Ok(None);
        };
        let follows = match anew {
            true => copy.epoch() <= epoch,
            false => copy.follows(epoch)?,
        };
        Ok((!follows).then(|| copy.epoch()))
    }

    fn take_log(
        &mut self,
        at: Spot,
        bytes: &[u8],
        receipt: Option<LogReceipt>,
    ) -> io::Result<Taken> {
        let Some(copy) = &mut self.copy else {
            return Ok(Taken::Nothing);
        };
        copy.receipt.latest = receipt;
        match copy.take_log(at, bytes) {
            Ok(()) => Ok(Taken::Here { more: true }),
            Err(Refused::Disk(why)) => Err(why),
            Err(Refused::Follows(why)) => {
                tracing::info!("rebuilding the standby copy: {why}");
                self.copy = None;
                Ok(Taken::Here { more: false })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::{Disk, SimulatedDisk};

    #[test]
    fn a_standby_copy_has_the_epoch_of_the_log_it_holds() {
        let disk = SimulatedDisk::new(1, 1 << 20) as Arc<dyn Disk>;
        let copy = Copy::begin(disk, FilesystemId(7), 3).expect("free space");
        let mut state = State {
            copy: Some(copy),
            drive: None,
            last_reply: Instant::now(),
        };
        let epoch = |state: &State| state.copy.as_ref().expect("there").epoch();
        // The old copy must retain its epoch: there may be no space to start the new one.
        assert_eq!(state.replaced(5, true).expect("the disk works"), None);
        assert_eq!(epoch(&state), 3);
        assert_eq!(state.replaced(2, true).expect("the disk works"), Some(3));
        assert_eq!(state.replaced(5, false).expect("the disk works"), None);
        assert_eq!(epoch(&state), 5);
    }
}
