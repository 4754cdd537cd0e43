//! Replaces the tables' file with a new one, which has an image or a compact copy of the rows.
//!
//! A new file is filled in synced pieces under a temporary name, and then renamed. A crash therefore
//! leaves the old file or the whole new one. Views of the old file stay valid.
//!
//! A copy holds no view between its steps. Each step appends the next rows of the current checkpoint,
//! and each checkpoint also updates the rows that the copy has. Both files are equal after the last step.

use super::read::Pair;
use crate::tables::{
    damage::Damage,
    rows::PositionRow,
    txn::{
        lmdb::{LmdbBase, sync_folder},
        overlay::Overlay,
        read::Direction,
    },
};
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::{
    fs,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The start of a new file's name.
const NEW: &str = "new-";
/// The bytes of rows in one step of a copy. A checkpoint may wait for one step.
const STEP_BYTES: usize = 1 << 20;

/// A file that is being filled. Dropping it removes it.
pub(super) struct NewFile {
    /// `None` once it is the current file.
    file: Option<LmdbBase>,
    /// The last key appended; empty before the first.
    last: Vec<u8>,
}

impl NewFile {
    fn file(&mut self) -> &mut LmdbBase {
        self.file.as_mut().expect("the switch consumes a new file")
    }

    /// Adds sorted rows after all others.
    pub(super) fn append(&mut self, rows: &[Pair<'_>]) -> Result<(), Damage> {
        if let Some((last, _)) = rows.last() {
            self.file().append(rows)?;
            self.last = last.to_vec();
        }
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            file.remove();
        }
    }
}

#[derive(Default)]
struct Writer {
    /// The running copy, or the error that has ended it.
    copy: Option<Result<NewFile, Damage>>,
    /// Whether a power cut could bring back the previous file.
    is_name_unsynced: bool,
}

/// The current file, and its copy.
pub(super) struct Files {
    folder: PathBuf,
    current: RwLock<Arc<LmdbBase>>,
    /// Held during each checkpoint, step and switch. Readers never take it.
    writer: Mutex<Writer>,
    churn: AtomicU64,
}

impl Files {
    /// Opens or creates the file in `folder`, and removes unfinished ones.
    pub(super) fn open(folder: &Path, map_bytes: usize) -> Result<Files, Damage> {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(NEW) {
                let path = entry.path();
                fs::remove_file(&path).map_err(|error| {
                    Damage::Disk(format!("removing {}: {error}", path.display()))
                })?;
            }
        }
        Ok(Files {
            current: RwLock::new(Arc::new(LmdbBase::open(folder, map_bytes)?)),
            folder: folder.to_owned(),
            writer: Mutex::default(),
            churn: AtomicU64::new(0),
        })
    }

    /// The file with the last checkpoint.
    pub(super) fn current(&self) -> Arc<LmdbBase> {
        Arc::clone(&self.current.read())
    }

    /// Writes a checkpoint. A failure of the copy ends only the copy.
    pub(super) fn write(&self, changes: &Overlay, position: &PositionRow) -> Result<(), Damage> {
        let bytes = changes.iter().len() * self.current().page_bytes()? + changes.bytes();
        self.churn.fetch_max(bytes as u64, Ordering::Relaxed);
        let mut writer = self.writer.lock();
        if writer.is_name_unsynced {
            sync_folder(&self.folder)?;
            writer.is_name_unsynced = false;
        }
        // A failed checkpoint may need the copy's space.
        let copy = writer.copy.take();
        self.current().write(changes, position, None)?;
        writer.copy = copy.map(|copy| {
            let mut copy = copy?;
            let last = copy.last.clone();
            copy.file().write(changes, position, Some(&last))?;
            Ok(copy)
        });
        MutexGuard::unlock_fair(writer);
        Ok(())
    }

    /// Estimates the most bytes of pages that one checkpoint has written since the last call.
    pub(super) fn take_churn(&self) -> u64 {
        self.churn.swap(0, Ordering::Relaxed)
    }

    /// Creates an empty file, in place of a running copy.
    pub(super) fn successor(&self) -> Result<NewFile, Damage> {
        /// heed knows an open file by its first name, so no name is used twice.
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        self.cancel_copy();
        let name = format!("{NEW}{}.mdb", NUMBER.fetch_add(1, Ordering::Relaxed));
        let file = LmdbBase::named(&self.folder, &name, self.current().map_bytes());
        let file = file.inspect_err(|_| drop(fs::remove_file(self.folder.join(&name))))?;
        Ok(NewFile {
            file: Some(file),
            last: Vec::new(),
        })
    }

    /// Switches to a new file, while the result of `lock` is held.
    pub(super) fn replace<G>(&self, new: NewFile, lock: impl FnOnce() -> G) -> Result<G, Damage> {
        self.switch(&mut self.writer.lock(), new, lock)
    }

    /// Fails while the name of the current file is not durable.
    pub(super) fn sync_name(&self) -> Result<(), Damage> {
        match self.writer.lock().is_name_unsynced {
            true => sync_folder(&self.folder),
            false => Ok(()),
        }
    }

    fn switch<G>(
        &self,
        writer: &mut Writer,
        mut new: NewFile,
        lock: impl FnOnce() -> G,
    ) -> Result<G, Damage> {
        writer.copy = None;
        new.file().promote()?;
        // The old file has no name any more, so an error must not prevent the switch.
        writer.is_name_unsynced = sync_folder(&self.folder).is_err();
        let (guard, new) = (lock(), new.file.take().expect("it was just renamed"));
        let old = std::mem::replace(&mut *self.current.write(), Arc::new(new));
        old.retire();
        Ok(guard)
    }

    /// Begins a copy.
    pub(super) fn begin_copy(&self) -> Result<(), Damage> {
        let copy = self.successor()?;
        self.writer.lock().copy = Some(Ok(copy));
        Ok(())
    }

    /// Copies the next rows. Returns true once the copy has replaced the file. An error ends the copy.
    pub(super) fn continue_copy(&self) -> Result<bool, Damage> {
        let mut writer = self.writer.lock();
        let cancelled =
            || Damage::Disk("an image or a failed checkpoint has ended the copy".to_owned());
        let mut copy = writer.copy.take().ok_or_else(cancelled)??;
        let (view, mut rows, mut bytes) = (self.current().view()?, Vec::new(), 0);
        let after = match copy.last.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded(&copy.last[..]),
        };
        let mut later = view.between((after, Bound::Unbounded), Direction::Up)?;
        while bytes < STEP_BYTES
            && let Some((key, value)) = later.next().transpose()?
        {
            bytes += key.len() + value.len();
            rows.push((key, value));
        }
        copy.append(&rows)?;
        if bytes < STEP_BYTES {
            return self.switch(&mut writer, copy, || true);
        }
        writer.copy = Some(Ok(copy));
        MutexGuard::unlock_fair(writer);
        Ok(false)
    }

    /// Removes a running copy.
    pub(super) fn cancel_copy(&self) {
        self.writer.lock().copy = None;
    }
}
