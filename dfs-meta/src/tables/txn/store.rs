//! The single-writer, multi-reader table store and its background checkpoints.
//!
//! Only [`Tables::publish`] changes the tables, and only the applier calls it. A checkpoint
//! freezes the overlay, and a thread writes it to the base with its log position. A new overlay
//! takes changes meanwhile. The frozen layer is dropped once the base has it. Overlay, frozen layer
//! and base together always hold the whole applied state.

use super::{base::MemoryTables, image::Incoming};
use crate::tables::{
    damage::Damage,
    key::KeyRange,
    row::{self, Row},
    rows::PositionRow,
    txn::{
        base::{Base, BaseView},
        files::Files,
        image::Image,
        merge,
        overlay::{Overlay, Stack},
        read::{Direction, Each, Read},
        transaction::Txn,
        view::View,
    },
};
use parking_lot::{Condvar, Mutex, RwLock};
use std::{io, path::PathBuf, sync::Arc, thread::JoinHandle};

/// The multiple of its limit that the overlay may reach while checkpoints fail. It must hold the
/// removals that end the failure.
const WAITING_OVERLAYS_MAX: usize = 32;

/// Where checkpoints are stored.
#[derive(Clone)]
pub enum Storage {
    /// In this folder of a real disk.
    Folder(PathBuf),
    /// In memory, for simulation and tests. Checkpoints survive reopening the tables.
    Memory(Arc<MemoryTables>),
}

/// The settings of the tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// Overlay size that triggers a checkpoint. If the overlay reaches twice this size during a
    /// checkpoint, changes wait for it.
    pub overlay_bytes_max: usize,
    /// Address space reserved for the tables' file, which is its maximum size.
    pub map_bytes: usize,
    /// Whether the applier's thread writes the checkpoints, as a simulation requires.
    pub checkpoints_inline: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            overlay_bytes_max: 16 << 20,
            map_bytes: 1 << 40,
            checkpoints_inline: false,
        }
    }
}

/// Changes that a checkpoint is writing.
struct Frozen {
    changes: Stack,
    position: PositionRow,
}

/// Applied changes that are not yet in the base.
struct Layers {
    active: Stack,
    frozen: Option<Arc<Frozen>>,
    position: PositionRow,
    /// The checksum of the changes since [`Tables::take_digest`], if that was ever called.
    digest: Option<crc_fast::Digest>,
}

/// The state of checkpointing.
struct Progress {
    writing: bool,
    thread: Option<JoinHandle<()>>,
    done: PositionRow,
    failure: Option<Damage>,
}

struct Shared {
    base: Base,
    layers: RwLock<Layers>,
    progress: Mutex<Progress>,
    /// Notified when a checkpoint succeeds or fails.
    ended: Condvar,
    settings: Settings,
}

/// The tables; cheap to clone.
#[derive(Clone)]
pub struct Tables(Arc<Shared>);

impl Tables {
    /// Opens the tables as the last checkpoint left them.
    pub fn open(storage: &Storage, settings: Settings) -> Result<Tables, Damage> {
        let base = match storage {
            Storage::Folder(folder) => {
                Base::Lmdb(Box::new(Files::open(folder, settings.map_bytes)?))
            }
            Storage::Memory(tables) => Base::Memory(tables.clone()),
        };
        let position = position_of(&base.view()?)?;
        Ok(Tables(Arc::new(Shared {
            base,
            layers: RwLock::new(Layers {
                active: Stack::default(),
                frozen: None,
                position: position.clone(),
                digest: None,
            }),
            progress: Mutex::new(Progress {
                writing: false,
                thread: None,
                done: position,
                failure: None,
            }),
            ended: Condvar::new(),
            settings,
        })))
    }

    /// Returns a view of the applied state.
    pub fn view(&self) -> View {
        let layers = self.0.layers.read();
        let frozen = layers
            .frozen
            .iter()
            .flat_map(|frozen| frozen.changes.layers());
        View {
            drafted: Overlay::default(),
            shared: layers.active.layers().chain(frozen).cloned().collect(),
            // While the layers are locked, a checkpoint that completes only duplicates the frozen one.
            base: self.0.base.view(),
            index: layers.position.index,
        }
    }

    /// Begins a draft above the applied state.
    pub fn draft(&self) -> Draft {
        let digest = self.0.layers.read().digest;
        let view = self.view();
        Draft { view, digest }
    }

    /// Applies a draft, together with its log position. Nothing may have been applied since it began.
    pub fn publish(&self, drafted: Drafted, position: PositionRow) {
        let mut layers = self.0.layers.write();
        assert_eq!(
            drafted.after, layers.position.index,
            "the draft is outdated"
        );
        layers.active.absorb(drafted.changes);
        (layers.digest, layers.position) = (drafted.digest, position);
    }

    /// Runs `change` in a transaction, and applies it on success.
    pub fn transact<T, E: From<Damage>>(
        &self,
        change: impl FnOnce(&mut Txn<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut draft = self.draft();
        let result = draft.transact(change)?;
        self.publish(draft.finish(), self.position());
        Ok(result)
    }

    /// Returns the checksum of the changes since the last call. The first call, and the first after
    /// an image, return `None`.
    pub fn take_digest(&self) -> Option<u32> {
        let next = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        let taken = self.0.layers.write().digest.replace(next)?;
        u32::try_from(taken.finalize()).ok()
    }

    /// Records that the log is applied up to `position`.
    pub fn advance(&self, position: PositionRow) {
        self.0.layers.write().position = position;
    }

    /// The last log entry that is applied.
    pub fn position(&self) -> PositionRow {
        self.0.layers.read().position.clone()
    }

    /// The index of the last log entry that is applied.
    pub fn index(&self) -> u64 {
        self.0.layers.read().position.index
    }

    /// The last log entry that is in the base, synced.
    pub fn checkpointed(&self) -> PositionRow {
        self.0.progress.lock().done.clone()
    }

    /// The error of the last checkpoint, if it failed.
    pub fn checkpoint_failure(&self) -> Option<Damage> {
        self.0.progress.lock().failure.clone()
    }

    /// Starts a background checkpoint, or retries a failed one. Returns `false` if one is running
    /// or nothing was applied since the last.
    pub fn checkpoint(&self) -> bool {
        let mut progress = self.0.progress.lock();
        if progress.writing {
            return false;
        }
        let mut layers = self.0.layers.write();
        if layers.frozen.is_none() {
            if layers.position == progress.done && layers.active.is_empty() {
                return false;
            }
            layers.frozen = Some(Arc::new(Frozen {
                changes: std::mem::take(&mut layers.active),
                position: layers.position.clone(),
            }));
        } else if let Some(failed) = layers.frozen.clone()
            && failed.changes.shrinks_under(&layers.active)
        {
            // A full disk may never hold rows that have been removed since.
            layers.frozen = Some(Arc::new(Frozen {
                changes: failed.changes.under(std::mem::take(&mut layers.active)),
                position: layers.position.clone(),
            }));
        }
        let frozen = layers.frozen.clone().expect("it was put there above");
        drop(layers);
        progress.writing = true;
        if self.0.settings.checkpoints_inline {
            drop(progress);
            self.0.write(frozen);
            return true;
        }
        let shared = self.0.clone();
        let spawned = std::thread::Builder::new()
            .name("checkpoint".to_owned())
            .spawn(move || shared.write(frozen));
        match spawned {
            Ok(thread) => progress.thread = Some(thread),
            Err(error) => {
                progress.writing = false;
                progress.failure = Some(Damage::Disk(format!("starting a thread: {error}")));
            }
        }
        true
    }

    /// Starts a checkpoint if the overlay has reached its limit. If it is overfull, waits for the
    /// running checkpoint first. Only [`Tables::checkpoint`] repeats a failed one.
    pub fn checkpoint_if_large(&self) {
        if !self.is_large() || self.checkpoint_failure().is_some() {
            return;
        }
        if self.is_overfull() {
            self.settle();
        }
        self.checkpoint();
    }

    /// Whether the overlay has reached its limit.
    pub fn is_large(&self) -> bool {
        self.0.layers.read().active.bytes() >= self.0.settings.overlay_bytes_max
    }

    /// The failure of the checkpoints, once the changes that wait for one take too much memory.
    pub fn congestion(&self) -> Option<Damage> {
        let max = self
            .0
            .settings
            .overlay_bytes_max
            .saturating_mul(WAITING_OVERLAYS_MAX);
        let is_exceeded = self.0.layers.read().active.bytes() >= max;
        is_exceeded.then(|| self.checkpoint_failure())?
    }

    /// Whether the overlay has reached twice its limit.
    pub fn is_overfull(&self) -> bool {
        let max = self.0.settings.overlay_bytes_max;
        self.0.layers.read().active.bytes() >= max.saturating_mul(2)
    }

    /// Waits until no checkpoint is being written.
    pub fn settle(&self) {
        let mut progress = self.0.progress.lock();
        self.0
            .ended
            .wait_while(&mut progress, |progress| progress.writing);
        let thread = progress.thread.take();
        drop(progress);
        // The thread only has to release the file, so the join is brief.
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            let mut progress = self.0.progress.lock();
            progress.failure = Some(Damage::Disk("the checkpoint's thread failed".to_owned()));
        }
    }

    /// Waits until everything that is applied now is in the base, synced.
    pub fn checkpoint_now(&self) -> Result<PositionRow, Damage> {
        // The first checkpoint may predate the latest changes.
        for _ in 0..2 {
            self.settle();
            self.checkpoint();
        }
        self.settle();
        let progress = self.0.progress.lock();
        match &progress.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(progress.done.clone()),
        }
    }

    /// Returns an image of the last checkpoint.
    pub fn image(&self) -> Result<Image, Damage> {
        let view = self.0.base.view()?;
        let position = position_of(&view)?;
        Ok(Image::new(view, position))
    }

    /// Returns a view of the last checkpoint for long scans. It blocks neither changes nor
    /// checkpoints, but the file grows while it is held.
    pub fn stored(&self) -> Result<Stored, Damage> {
        self.0.base.view().map(Stored)
    }

    /// The bytes of the file that rows use, and those that new rows can use.
    pub fn file_bytes(&self) -> Result<(u64, u64), Damage> {
        match &self.0.base {
            Base::Lmdb(base) => base.current().file_bytes(),
            Base::Memory(_) => Ok((0, 0)),
        }
    }

    /// Replaces all rows with those of an image, and returns its position. An error changes
    /// nothing.
    pub fn install(&self, from: &mut dyn io::Read) -> Result<PositionRow, Damage> {
        let mut image = self.rewriter().receive()?;
        image.read_from(from)?;
        self.adopt(image)
    }

    /// Returns the handle that fills new files.
    pub fn rewriter(&self) -> Rewriter {
        Rewriter(self.0.clone())
    }

    /// Like [`Tables::install`], for an image of [`Rewriter::receive`].
    pub fn adopt(&self, image: Incoming) -> Result<PositionRow, Damage> {
        let (base, position) = image.into_parts()?;
        self.settle();
        let mut layers = self.0.base.replace(base, || self.0.layers.write())?;
        *layers = Layers {
            active: Stack::default(),
            frozen: None,
            position: position.clone(),
            digest: None,
        };
        drop(layers);
        let mut progress = self.0.progress.lock();
        progress.done = position.clone();
        progress.failure = None;
        drop(progress);
        self.rewriter().files().map_or(Ok(()), Files::sync_name)?;
        Ok(position)
    }
}

/// Fills a new file for the tables while they serve. Cheap to clone. Its calls block.
#[derive(Clone)]
pub struct Rewriter(Arc<Shared>);

impl Rewriter {
    fn files(&self) -> Option<&Files> {
        match &self.0.base {
            Base::Lmdb(files) => Some(files),
            Base::Memory(_) => None,
        }
    }

    /// Begins to load an image. That cancels a rewrite.
    pub fn receive(&self) -> Result<Incoming, Damage> {
        self.0.base.successor().map(Incoming::of)
    }

    /// Begins to copy the rows into a file without free pages.
    pub fn begin(&self) -> Result<(), Damage> {
        self.files().map_or(Ok(()), Files::begin_copy)
    }

    /// Copies the next rows. Returns true once the copy has replaced the file. An error ends the rewrite.
    pub fn step(&self) -> Result<bool, Damage> {
        self.files().map_or(Ok(true), Files::continue_copy)
    }

    /// Ends a rewrite, and frees its space.
    pub fn cancel(&self) {
        self.files().inspect(|files| files.cancel_copy());
    }

    /// Estimates the most bytes of pages that one checkpoint has written since the last call. Does not block.
    pub fn take_churn(&self) -> u64 {
        self.files().map_or(0, Files::take_churn)
    }
}

/// The log position in a base; the beginning of the log in an empty one.
fn position_of(base: &BaseView) -> Result<PositionRow, Damage> {
    let key = PositionRow::key(()).bytes();
    let position = base.get(&key)?.map(|bytes| row::decode(&key, bytes));
    Ok(position.transpose()?.unwrap_or_default())
}

impl Shared {
    /// Writes the frozen changes, on a thread of its own.
    fn write(&self, frozen: Arc<Frozen>) {
        let written = self
            .base
            .write(&frozen.changes.flattened(), &frozen.position);
        let done = written.is_ok().then(|| frozen.position.clone());
        if done.is_some() {
            self.layers.write().frozen = None;
        }
        // Free this layer's memory before the next one can be frozen.
        drop(frozen);
        let mut progress = self.progress.lock();
        progress.writing = false;
        progress.failure = written.err();
        if let Some(done) = done {
            progress.done = done;
        }
        self.ended.notify_all();
    }
}

/// A read-only view of one checkpoint.
pub struct Stored(BaseView);

impl Read for Stored {
    fn value(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage> {
        self.0.get(key)
    }

    fn visit(
        &self,
        range: &KeyRange,
        direction: Direction,
        each: &mut Each<'_>,
    ) -> Result<(), Damage> {
        merge::visit(&[], &self.0, range, direction, each)
    }
}

impl std::fmt::Debug for Tables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tables(as of {})", self.index())
    }
}

/// Transactions above a view. Each one sees its predecessors.
pub struct Draft {
    pub(super) view: View,
    pub(super) digest: Option<crc_fast::Digest>,
}

/// The changes of a finished draft.
pub struct Drafted {
    pub(super) changes: Overlay,
    pub(super) digest: Option<crc_fast::Digest>,
    /// The last log entry below the changes.
    pub(super) after: u64,
}

impl Draft {
    /// Runs `change` in a transaction, and adds it to the draft on success.
    pub fn transact<T, E: From<Damage>>(
        &mut self,
        change: impl FnOnce(&mut Txn<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut txn = Txn::above(&self.view);
        let result = change(&mut txn)?;
        let changes = txn.into_changes()?;
        if let Some(digest) = &mut self.digest {
            for (key, slot) in changes.iter() {
                digest.update(key);
                digest.update(slot.value().unwrap_or(b"deleted"));
            }
        }
        self.view.drafted.absorb(changes);
        Ok(result)
    }

    /// Reads the pages that a checkpoint of the changes will need. Returns the number of changes.
    pub fn read_targets(&self) -> Result<usize, Damage> {
        for (key, _) in self.view.drafted.iter() {
            self.view.base()?.get(key)?;
        }
        Ok(self.view.drafted.iter().len())
    }

    /// Releases the view.
    pub fn finish(self) -> Drafted {
        Drafted {
            changes: self.view.drafted,
            digest: self.digest,
            after: self.view.index,
        }
    }
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
