//! Reads ranges of a block as whole pieces and verifies their checksums, or lends its file to a client on
//! this machine.
//!
//! The pieces that cover a request are contiguous in the file. One read fetches them with their
//! headers, and the reply shares that buffer. A piece that fails its checksum is never returned.

use super::load::Work;
use crate::store::{
    block::{Block, Phase},
    catalog::{POOLED_BYTES, Store, on_drive},
    load::REQUEST_TERM,
    opened::Opened,
    recover, speed,
};
use bytes::Bytes;
use dfs_host::{
    disk::{DiskFile, is_broken, is_scarce},
    loan::Loan,
};
use dfs_proto::{
    block_file::Span,
    error::BlockError,
    extent::PIECE_BYTES_MAX,
    id::{BlockId, FilesystemId},
    payload::Gathered,
    service::BlockBytes,
    timing::LOAN_TERM,
};
use futures::future::OptionFuture;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Maximum payload bytes per read. Rounding to whole pieces may add one piece at either end.
pub(crate) const READ_BYTES_MAX: u32 = 1 << 20;

/// Why a read failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ReadFailure {
    /// The data on disk is corrupt at this payload offset.
    Damaged(u32),
    /// The process is temporarily out of a resource. This implies no disk fault.
    Scarce(String),
}

/// Smaller buffers are cheap to allocate and are not pooled.
const POOLED_BYTES_MIN: usize = 64 << 10;

/// A permit from the memory budget, if the read is subject to one. The reply's bytes hold it.
type MemoryPermit = Option<OwnedSemaphorePermit>;

type Place = (Arc<dyn DiskFile>, Span);

impl Store {
    /// The whole pieces that cover `[start, end)` of a block, for a program.
    pub(crate) async fn read(
        self: &Arc<Self>,
        id: BlockId,
        start: u32,
        end: u32,
        permit: MemoryPermit,
    ) -> Result<BlockBytes, BlockError> {
        self.read_for(None, id, (start, end), permit).await
    }

    /// Like [`Store::read`]. With `work`, the read waits for its turn on the disk.
    pub(crate) async fn read_for(
        self: &Arc<Self>,
        work: Option<Work>,
        id: BlockId,
        (start, end): (u32, u32),
        permit: MemoryPermit,
    ) -> Result<BlockBytes, BlockError> {
        if start >= end || end - start > READ_BYTES_MAX + 2 * PIECE_BYTES_MAX {
            let why =
                format!("a read of [{start}, {end}): must be 1 byte to 1 MiB plus two pieces");
            return Err(BlockError::Malformed(why));
        }
        let block = self.block(id).ok_or(BlockError::NotHere(id))?;
        let is_program = work.is_none();
        let reading = self.read_from(Arc::clone(&block), (start, end), is_program, permit);
        let read = match work {
            Some(work) => block.drive.load.read((work, end - start), reading).await,
            None => reading.await,
        };
        // The replica may have moved to another disk during the read.
        let moved = read.is_err().then(|| self.block(id)).flatten();
        match moved.filter(|moved| !Arc::ptr_eq(moved, &block)) {
            Some(moved) => self.read_from(moved, (start, end), is_program, None).await,
            None => read,
        }
    }

    async fn read_from(
        self: &Arc<Self>,
        block: Arc<Block>,
        (start, end): (u32, u32),
        is_program: bool,
        permit: MemoryPermit,
    ) -> Result<BlockBytes, BlockError> {
        let id = block.id;
        block.in_service()?;
        self.confirm(&block).await?;
        let length = block.readable(end)?;
        if block.is_punched(start, end) {
            return Err(BlockError::Gone(id));
        }
        // A miss in the cache already starts the disk's work.
        let _admitted =
            OptionFuture::from(is_program.then(|| block.drive.load.admit_read(end - start))).await;
        if let Some((file, span)) = self.place(&block, start, end) {
            let mut buffer = self.buffer(span.file_bytes);
            match file.read_cached_at(&mut buffer[..span.file_bytes], span.position) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.buffers.release(buffer);
                }
                got => {
                    let read = self.fetched(got, self.buffers.freeze(buffer, permit), &block, span);
                    return self.classify_read(&block, length, (start, end), read);
                }
            }
        }
        if is_program {
            block.drive.load.note_use(REQUEST_TERM);
        }
        let (answer, answered) = oneshot::channel();
        let (store, from) = (Arc::clone(self), Arc::clone(&block));
        let job = move || {
            let read = || store.read_blocking(&from, start, end, permit);
            let read = from.drive.speed.timed(speed::units(end - start), read);
            if is_program {
                from.drive.load.note_served(end - start);
            }
            // The caller may have moved on to another replica.
            let _ = answer.send(read);
        };
        let queued = block.drive.threads.submit(job);
        queued.map_err(|_| BlockError::Unavailable("the disk queue is full".into()))?;
        let read = answered.await.unwrap_or(Err(ReadFailure::Damaged(start)));
        self.classify_read(&block, length, (start, end), read)
    }

    /// Returns a buffer of at least `len` bytes with arbitrary content.
    fn buffer(&self, len: usize) -> Vec<u8> {
        match (POOLED_BYTES_MIN..=POOLED_BYTES).contains(&len) {
            true => self.buffers.take().unwrap_or_else(|| vec![0; POOLED_BYTES]),
            false => vec![0; len],
        }
    }

    /// Locates the pieces, if that needs no disk I/O.
    fn place(&self, block: &Block, start: u32, end: u32) -> Option<Place> {
        let state = block.state.lock();
        if let Some(tail) = &state.tail {
            let file = tail.file.clone()?;
            return tail.index.cover(start, end).map(|span| (file, span));
        }
        drop(state);
        let opened = self.opened.get(block)?;
        let span = opened.index.cover(start, end)?;
        Some((Arc::clone(&opened.file), span))
    }

    fn read_blocking(
        &self,
        block: &Block,
        start: u32,
        end: u32,
        permit: MemoryPermit,
    ) -> Result<BlockBytes, ReadFailure> {
        let place = match self.place(block, start, end) {
            Some(place) => Some(place),
            None => {
                let opened = self.open_sealed(block)?;
                let span = opened.index.cover(start, end);
                span.map(|span| (Arc::clone(&opened.file), span))
            }
        };
        let (file, span) = place.ok_or(ReadFailure::Damaged(start))?;
        let mut buffer = self.buffer(span.file_bytes);
        let got = file.read_at(&mut buffer[..span.file_bytes], span.position);
        self.fetched(got, self.buffers.freeze(buffer, permit), block, span)
    }

    /// Converts the result of reading a span into verified pieces.
    fn fetched(
        &self,
        got: io::Result<usize>,
        mut bytes: Bytes,
        block: &Block,
        span: Span,
    ) -> Result<BlockBytes, ReadFailure> {
        bytes.truncate(span.file_bytes);
        let got = got.map_err(|error| self.unread(block, &error, span.start))?;
        let unpacked = span.unpack(block.id, &bytes.slice(..got));
        let (pieces, payloads) = unpacked.map_err(ReadFailure::Damaged)?;
        let bytes = Gathered(payloads);
        Ok(BlockBytes { pieces, bytes })
    }

    /// Records and classifies a read error.
    fn unread(&self, block: &Block, error: &io::Error, at: u32) -> ReadFailure {
        self.note_failed_read(block, error);
        match is_scarce(error) {
            true => ReadFailure::Scarce(error.to_string()),
            false => ReadFailure::Damaged(at),
        }
    }

    /// Opens the file of a sealed block and reads its index. Blocking.
    pub(super) fn open_sealed(&self, block: &Block) -> Result<Arc<Opened>, ReadFailure> {
        let tried = (|| {
            let file = block.drive.disk.open(&block.file_name())?;
            let trailer = recover::read_trailer(&*file, block.id)?;
            let index = match trailer {
                Some(trailer) => recover::read_index(&*file, &trailer)?,
                None => None,
            };
            let index = match index {
                Some(index) => index,
                None => {
                    self.note_damage(block);
                    recover::scan(&*file, block.id, block.known_end())?.index
                }
            };
            Ok::<_, io::Error>(Opened {
                disk: block.drive.id,
                file,
                index,
            })
        })();
        match tried {
            Ok(opened) => {
                let opened = Arc::new(opened);
                self.opened.keep(block.id, Arc::clone(&opened));
                // Check after inserting: a concurrent drop evicts only entries that are already
                // cached.
                if block.is_gone() {
                    self.opened.forget(block.id);
                }
                Ok(opened)
            }
            Err(error) => Err(self.unread(block, &error, 0)),
        }
    }

    /// Translates a read failure. It counts as damage only if no concurrent punch, truncation or
    /// drop explains it.
    fn classify_read(
        &self,
        block: &Block,
        length: u32,
        (start, end): (u32, u32),
        read: Result<BlockBytes, ReadFailure>,
    ) -> Result<BlockBytes, BlockError> {
        read.or_else(|unread| {
            block.in_service()?;
            let offset = match unread {
                ReadFailure::Damaged(offset) => offset,
                ReadFailure::Scarce(why) => return Err(BlockError::Unavailable(why)),
            };
            if block.is_punched(start, end) {
                return Err(BlockError::Gone(block.id));
            }
            if block.readable(start + 1)? < length {
                let length = block.state.lock().length;
                return Err(BlockError::Short {
                    block: block.id,
                    length,
                });
            }
            self.note_damage(block);
            Err(BlockError::Damaged {
                block: block.id,
                offset,
            })
        })
    }

    /// Records a failed read or open. A disk fault takes the drive out of service.
    pub(super) fn note_failed_read(&self, block: &Block, error: &io::Error) {
        if is_broken(error) {
            block.drive.fail(&format!("a read failed: {error}"));
        } else {
            tracing::warn!(block = block.id.0, %error, "a block cannot be read");
        }
    }

    /// Marks a replica as damaged, to report in the next heartbeat.
    pub(crate) fn note_damage(&self, block: &Block) {
        if block.mark_damaged() {
            tracing::warn!(block = block.id.0, disk = %block.drive.path, "a replica is damaged");
            self.changed.lock().insert(block.id);
            self.damages.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Block {
    /// Returns the block's length, or fails if it is below `end`.
    fn readable(&self, end: u32) -> Result<u32, BlockError> {
        let state = self.state.lock();
        if state.phase == Phase::Gone {
            return Err(BlockError::NotHere(self.id));
        }
        if end > state.length {
            return Err(BlockError::Short {
                block: self.id,
                length: state.length,
            });
        }
        Ok(state.length)
    }
}

impl Store {
    /// Returns the block's file with its current pieces, unless the replica is absent or damaged.
    pub(crate) async fn lend(
        self: &Arc<Self>,
        filesystem: FilesystemId,
        id: BlockId,
    ) -> Option<Loan> {
        let block = self.block(id).filter(|block| !block.is_damaged())?;
        block.in_service().ok()?;
        if self.filesystem.get() != Some(&filesystem) {
            return None;
        }
        let (store, drive) = (Arc::clone(self), Arc::clone(&block.drive));
        let open = move || store.open_loan(&block);
        on_drive(&drive, id, open).await.ok()?
    }

    fn open_loan(&self, block: &Block) -> Option<Loan> {
        self.confirm_blocking(block)
            .ok()
            .filter(|()| !block.is_damaged())?;
        self.note_read(block.id);
        block.drive.load.note_use(LOAN_TERM);
        let of_tail = block
            .state
            .lock()
            .tail
            .as_ref()
            .map(|tail| tail.index.clone());
        let index = of_tail.or_else(|| {
            let opened = self.opened.get(block);
            Some(
                opened
                    .or_else(|| self.open_sealed(block).ok())?
                    .index
                    .clone(),
            )
        })?;
        let file = block.drive.disk.open_to_lend(&block.file_name()).ok()?;
        Loan::new(block.id, file, index)
    }
}
