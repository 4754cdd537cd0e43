//! The calls of the shared workload on the content of files.

use super::{
    cells::{Call, Cell, MODE, Moment, Value},
    colleague::Colleague,
    model::{COUNTER_START, Entry, HEAD},
    writes::{Removal, mix, runs},
};
use crate::{
    book::below,
    client::{CALLER, finish, name, read},
    world::Place,
};
use dfs_client::{Error, OpenFile, OpenHow};
use dfs_proto::{
    error::FsError,
    extent::FileRange,
    id::InodeId,
    session::{LockKind, LockWish},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The journal's labels: a successor closes a brief handle, and continues with that of a log.
const BRIEF: u32 = 0;
pub(super) const LOG: u32 = 1;
/// The time after a fault in which a client may still count as cut off.
const RECOVERY: Duration = Duration::from_secs(15);
/// The wait for the counter's lock.
const LOCK_WAIT: Duration = Duration::from_secs(15);

/// Records a handle as a mount does. Half of the handles stand for `O_RDWR`.
pub(super) fn recorded(file: Arc<OpenFile>, label: u32) -> Arc<OpenFile> {
    if below(2) == 0 {
        file.record_writes();
    }
    file.record(label);
    file
}

impl Colleague {
    pub(super) async fn open(&self, inode: InodeId) -> Option<Arc<OpenFile>> {
        let opened = self.dfs.open(inode, OpenHow::default());
        let opened = self.call(&format!("open of inode {inode}"), opened).await?;
        Some(recorded(opened.file, BRIEF))
    }

    async fn open_to_read(&self, inode: InodeId) -> Option<Arc<OpenFile>> {
        let opened = self.dfs.open_to_read(inode);
        let opened = self
            .call(&format!("open of inode {inode} to read"), opened)
            .await?;
        opened.file.record(BRIEF);
        Some(opened.file)
    }

    /// Reads a file, sometimes after other clients had time to remove it. Only a fault may take it away (N5).
    pub(super) async fn hold_and_read(&self, inode: InodeId) -> Option<()> {
        let (began, file) = (self.world.elapsed(), self.open_to_read(inode).await?);
        sleep(Duration::from_millis((below(2) * below(1_500)) as u64)).await;
        let what = format!("read of inode {inode}");
        let mut places = self.world.masters.places();
        places.push(Place::Client(self.number));
        match finish(&self.world, self.number, &what, read(&file, 0, 1 << 20)).await {
            Ok(bytes) => _ = self.world.shared().writes.observe(self.number, &bytes),
            Err(Error::Refused(FsError::Stale(_))) => {
                let since = self.world.elapsed() - began + RECOVERY;
                if places.iter().all(|place| self.world.calm(*place) > since) {
                    self.world
                        .book()
                        .violated(format!("{what}: the open file is gone"));
                }
            }
            Err(_) => return None,
        }
        Some(())
    }

    pub(super) async fn create(&self, parent: InodeId, text: &str) -> Option<Arc<OpenFile>> {
        let mut handle = None;
        let work = async {
            let (attr, file) = self.dfs.create(parent, &name(text), MODE, CALLER).await?;
            handle = Some(recorded(file, BRIEF));
            Ok(attr.inode)
        };
        self.change(
            &[(Cell::Name(parent, text.to_owned()), Value::AnyInode)],
            work,
        )
        .await?;
        handle
    }

    /// Overwrites and closes, or appends. Sometimes syncs.
    pub(super) async fn write(&self, file: &OpenFile, is_append: bool) -> Option<()> {
        let inode = file.inode();
        let (number, bytes) = self
            .world
            .shared()
            .writes
            .begin(self.number, inode, is_append)?;
        let what = format!("write {number} to inode {inode}");
        self.call(&what, file.write((!is_append).then_some(0), &bytes, false))
            .await?;
        self.world
            .shared()
            .writes
            .acknowledge(number, file.attr().size);
        self.note_unsent(30);
        if below(8) == 0 {
            self.fsync(file, number).await.ok()?;
        } else if !is_append {
            self.call(&format!("close after {what}"), file.flush())
                .await?;
            self.world.shared().writes.get(number).closed = Some(self.world.elapsed());
        }
        Some(())
    }

    async fn fsync(&self, file: &OpenFile, number: u64) -> Result<(), Error> {
        let what = format!("fsync after write {number} to inode {}", file.inode());
        finish(&self.world, self.number, &what, file.fsync()).await?;
        self.world.shared().writes.get(number).note_synced();
        Ok(())
    }

    /// Overwrites through a mapping, which stays dirty until an invalidation or an msync.
    pub(super) async fn write_mapped(&self, file: &OpenFile) -> Option<()> {
        let inode = file.inode();
        file.record_writes();
        let pages = self.mapping.map(inode);
        let dirty = pages.written_back.drop_guard();
        let old = self
            .call(
                &format!("page fault in inode {inode}"),
                file.read_kept(0, 1 << 14),
            )
            .await?;
        let may_tear = self.world.shared().writes.may_tear(&old);
        if old.is_empty() || may_tear || pages.invalidated.is_cancelled() {
            return None;
        }
        let (number, bytes) = self
            .world
            .shared()
            .writes
            .begin(self.number, inode, false)?;
        // The store has its place in the order now, but the client owes it only after the write-back.
        self.world.shared().writes.get(number).call.acknowledged = Some(Moment::now());
        pages.dirtied.cancel();
        self.note_unsent(6);
        let longest_ms = [300, 1_000, 12_000][below(3)];
        let _ = timeout(
            Duration::from_millis(below(longest_ms) as u64),
            pages.invalidated.cancelled(),
        )
        .await;
        let what = format!("mapped write {number} to inode {inode}");
        self.call(&what, file.write_back(0, &bytes, false)).await?;
        self.world
            .shared()
            .writes
            .acknowledge(number, old.len() as u64);
        drop(dirty);
        let synced = self.fsync(file, number).await;
        if let Err(Error::Refused(FsError::NoSpace(_))) = synced {
            // A store reserves no space, so msync is the first call that can refuse it.
            self.world.shared().writes.get(number).owed_since = None;
        } else if synced.is_ok()
            && let Some(since) = &mut self.world.shared().writes.get(number).owed_since
        {
            // Other clients need to see the store only from now on, so an earlier removal may have missed it.
            *since = Moment::now();
        }
        synced.ok()
    }

    /// Returns the writes that a file holds.
    pub(super) async fn read(&self, file: &OpenFile) -> Option<BTreeSet<u64>> {
        let what = format!("read of inode {}", file.inode());
        let bytes = self.call(&what, read(file, 0, 1 << 20)).await?;
        Some(self.world.shared().writes.observe(self.number, &bytes))
    }

    /// Replaces a directory's [`HEAD`] by rename.
    pub(super) async fn replace(&self, directory: InodeId) -> Option<()> {
        self.lookup(directory, HEAD).await;
        let text = format!("new{}", self.world.book().next_version());
        let file = self.create(directory, &text).await?;
        self.write(&file, false).await?;
        file.release();
        self.rename(file.inode(), (directory, &text), (directory, HEAD))
            .await
    }

    /// Unlinks a file. A read through an open handle then shows which writes went with it.
    pub(super) async fn remove(&self, entry: &Entry, inode: InodeId) -> Option<()> {
        let file = self.open_to_read(inode).await?;
        let (call, at) = (
            Call::begin(self.number),
            self.world.shared().writes.removals.len(),
        );
        self.world.shared().writes.removals.push(Removal {
            call,
            inode,
            held: None,
        });
        self.unlink(entry.parent, &entry.name).await?;
        let held = self.read(&file).await;
        self.world.shared().writes.removals[at].held = held;
        Some(())
    }

    /// Increments the counter under its lock. Each synced value must exceed all earlier ones.
    pub(super) async fn count(&self, counter: InodeId) -> Option<()> {
        let file = self.open(counter).await?;
        let (owner, range) = (self.world.book().next_version(), FileRange::of(0, 8));
        let wish = LockWish {
            owner,
            range,
            kind: LockKind::Exclusive,
            pid: 1,
        };
        if self
            .call("lock of the counter", file.lock(wish))
            .await
            .is_none()
        {
            timeout(LOCK_WAIT, file.wait_for_lock(wish))
                .await
                .ok()?
                .ok()?;
            self.call("lock of the counter", file.lock(wish)).await?;
        }
        let least = self.world.shared().counts.last().copied();
        let old = self.call("read of the counter", read(&file, 0, 8)).await?;
        let new = runs(&old).first().map_or(COUNTER_START, |run| run.0 + 1);
        let what = format!("count to {new}");
        self.call(&what, file.write(Some(0), &mix(new).to_le_bytes(), false))
            .await?;
        self.note_unsent(6);
        sleep(Duration::from_millis(below(20) as u64)).await;
        if below(4) > 0 {
            self.call("fsync of the counter", file.fsync()).await?;
            if !self.world.shared().counts.insert(new) || Some(new) <= least {
                let wrong = format!(
                    "rule A: client-{} synced a {what} under the lock, which the counter had reached before",
                    self.number
                );
                self.world.book().violated_late(wrong);
            }
        }
        self.call("unlock of the counter", file.unlock(owner, range))
            .await
    }
}
