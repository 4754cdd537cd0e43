//! A file's uncommitted writes: dirty data, and the batches in flight to minions and the master.

use super::{
    committed::Committed,
    origins::{Former, Origin, Origins, Pages, RangeMap, gaps},
};
use crate::{
    read::Plan,
    write::{Buffers, Charge, Dirty, Sent},
};
use bytes::Bytes;
use dfs_host::journal::Recorded;
use dfs_proto::{attr::Attr, extent::FileRange, id::BlockId, time::Timestamp};
use std::{collections::VecDeque, sync::Arc};

/// Maximum segments per batch, and thus extents per commit.
const SEGMENTS_MAX: usize = 4096;

/// The size from which a batch is joined by no further one for a merge.
const JOINED_BYTES_MAX: u64 = 8 << 20;

/// Contiguous dirty bytes that trigger write-back.
const STREAM_BYTES: usize = 1 << 20;

/// The size of the dirty data's records that triggers write-back. Overwrites add records, but no data.
const RECORDED_BYTES_MAX: usize = 16 << 20;

/// The progress of a batch.
#[derive(Debug)]
pub(crate) enum Stage {
    /// Small enough for the master: nothing goes to minions.
    Inline,
    /// In flight to minions.
    Sending,
    /// On every replica: ready to be committed.
    Sent(Sent),
}

/// A group of whole write requests in flight. Batches are in write order.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) number: u64,
    pub(crate) segments: Vec<(u64, Bytes)>,
    pub(crate) bytes: u64,
    pub(crate) mtime: Timestamp,
    pub(crate) kill_privileges: bool,
    pub(crate) stage: Stage,
    /// The file's write count at the end of this batch.
    pub(crate) writes: u64,
    /// Granted space, held until the batch is committed or dropped.
    pub(crate) charges: Vec<Charge>,
    /// The writes in the journal, oldest first.
    pub(crate) records: Vec<Recorded>,
    pub(crate) pages: Pages,
    /// The segments include bytes of another client, which the records lack.
    pub(crate) is_merged: bool,
}

impl Batch {
    fn end(&self) -> u64 {
        let ends = self.segments.iter().map(|(at, b)| at + b.len() as u64);
        ends.max().unwrap_or(0)
    }

    /// Whether it has pages that may lack a change of another client.
    pub(crate) fn is_outdated(&self) -> bool {
        self.pages.iter().any(|(_, origin)| origin.is_some())
    }

    /// Returns the location of the data, once it is replicated.
    pub(crate) fn sent(&self) -> Option<&Sent> {
        match &self.stage {
            Stage::Sent(sent) => Some(sent),
            _ => None,
        }
    }

    /// Returns the end of the replicated but unsynced data in each block.
    pub(crate) fn unsynced(&self) -> impl Iterator<Item = (BlockId, u32)> {
        let ends = self.sent().into_iter().flat_map(|sent| &sent.unsynced);
        ends.map(|(block, end)| (*block, *end))
    }

    /// Drops the data beyond `size`.
    fn cut(&mut self, size: u64) {
        self.segments.retain_mut(|(at, bytes)| {
            let left = size.saturating_sub(*at);
            bytes.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            !bytes.is_empty()
        });
        self.pages.remove(FileRange::of(size, u64::MAX));
        self.bytes = self.segments.iter().map(|(_, b)| b.len() as u64).sum();
        if let Stage::Sent(sent) = &mut self.stage {
            let kept = FileRange {
                start: 0,
                end: size,
            };
            sent.extents = sent.extents.iter().filter_map(|e| e.clip(kept)).collect();
        }
    }

    fn ranges(&self) -> impl Iterator<Item = FileRange> {
        let segments = self.segments.iter();
        segments.map(|(at, bytes)| FileRange::of(*at, bytes.len() as u64))
    }

    /// Adds a later batch with other ranges. Both are replicated. The write count stays, so that no
    /// flush takes its writes for committed.
    fn join(&mut self, later: Batch) {
        if let (Stage::Sent(sent), Stage::Sent(more)) = (&mut self.stage, later.stage) {
            sent.join(more);
        }
        for (range, origin) in later.pages.iter() {
            self.pages.insert(range, origin.clone());
        }
        self.segments.extend(later.segments);
        self.charges.extend(later.charges);
        self.records.extend(later.records);
        self.bytes += later.bytes;
        self.mtime = self.mtime.max(later.mtime);
        self.kill_privileges |= later.kill_privileges;
        self.is_merged |= later.is_merged;
    }

    /// Marks the batch as replicated, and clips the extents of data that was dropped meanwhile.
    pub(crate) fn note_arrived(&mut self, sent: Sent) {
        self.stage = Stage::Sent(sent);
        self.cut(self.end());
    }
}

/// The result of buffering a write.
pub(crate) struct Put {
    /// Bytes that replaced dirty bytes, and thus need no budget.
    pub(crate) overwritten: u64,
    pub(crate) starts_write_back: bool,
}

/// The uncommitted writes of a file. Dirty data is newer than every batch.
#[derive(Debug)]
pub(crate) struct WriteBuffer {
    dirty: Dirty,
    dirty_pages: Pages,
    dirty_mtime: Timestamp,
    /// Since the last write, a caller has seen a later time than that write's.
    has_shown_later: bool,
    kill_privileges: bool,
    /// The granted space that `dirty` occupies.
    charges: Vec<Charge>,
    /// The writes of `dirty` in the journal, oldest first, and their size.
    records: Vec<Recorded>,
    recorded_bytes: usize,
    /// Whether the file is queued for background write-back.
    aging: bool,
    batches: VecDeque<Batch>,
    /// The bytes in flight above which no further write-back starts early.
    in_flight_max: u64,
    next_batch: u64,
    writes: u64,
}

impl WriteBuffer {
    pub(crate) fn new(buffers: Arc<Buffers>, mtime: Timestamp, in_flight_max: u64) -> WriteBuffer {
        WriteBuffer {
            dirty: Dirty::new(buffers),
            dirty_pages: Pages::default(),
            dirty_mtime: mtime,
            has_shown_later: false,
            kill_privileges: false,
            charges: Vec::new(),
            records: Vec::new(),
            recorded_bytes: 0,
            aging: false,
            batches: VecDeque::new(),
            in_flight_max,
            next_batch: 0,
            writes: 0,
        }
    }

    /// Returns the number of writes so far.
    pub(crate) fn writes(&self) -> u64 {
        self.writes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.dirty.is_empty() && self.batches.is_empty()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.dirty.bytes() + self.in_flight()
    }

    pub(crate) fn dirty_bytes(&self) -> u64 {
        self.dirty.bytes()
    }

    pub(crate) fn dirty_segments(&self) -> usize {
        self.dirty.segments()
    }

    pub(crate) fn dirty_mtime(&self) -> Timestamp {
        self.dirty_mtime
    }

    /// Whether the dirty data clears the set-id bits.
    pub(crate) fn kills_privileges(&self) -> bool {
        self.kill_privileges
    }

    fn in_flight(&self) -> u64 {
        self.batches.iter().map(|b| b.bytes).sum()
    }

    /// Returns the file offset at which the uncommitted data ends.
    pub(crate) fn end(&self) -> u64 {
        self.batches
            .iter()
            .map(Batch::end)
            .fold(self.dirty.end(), u64::max)
    }

    pub(crate) fn batches(&self) -> &VecDeque<Batch> {
        &self.batches
    }

    pub(crate) fn batch(&mut self, number: u64) -> Option<&mut Batch> {
        self.batches.iter_mut().find(|b| b.number == number)
    }

    /// Applies the uncommitted writes to `attr`.
    pub(crate) fn overlay(&self, attr: &mut Attr) {
        let mut written = None;
        if let Some(batch) = self.batches.back() {
            written = Some(batch.mtime);
            let ends = self.batches.iter().map(Batch::end);
            attr.size = attr.size.max(ends.max().unwrap_or(0));
        }
        if !self.dirty.is_empty() {
            written = Some(self.dirty_mtime);
            attr.size = attr.size.max(self.dirty.end());
        }
        if let Some(time) = written {
            attr.ctime = attr.ctime.changed(time, time);
            attr.mtime = attr.ctime;
        }
        let unsent = self.bytes();
        if unsent > 0 {
            // This overestimates overwrites until the commit. An underestimate would make tools
            // treat fresh data as a hole.
            attr.stored = attr.size.min(attr.stored + unsent);
        }
    }

    /// Notes the ctime that a caller has seen.
    pub(crate) fn note_shown(&mut self, ctime: Timestamp) {
        self.has_shown_later |= ctime > self.dirty_mtime;
    }

    /// Whether a caller has seen uncommitted writes with a later time than their own.
    pub(crate) fn has_shown_later(&self) -> bool {
        self.has_shown_later && !self.is_empty()
    }

    /// Layers the uncommitted writes over the plan of a read of `range`.
    pub(crate) fn paint(&self, plan: &mut Plan, range: FileRange) {
        if self.touches(range) {
            let segments = self.batches.iter().flat_map(|b| &b.segments);
            segments.for_each(|(at, bytes)| plan.paint(*at, bytes));
            for (at, bytes) in self.dirty.overlapping(range) {
                plan.paint(at, &Bytes::copy_from_slice(bytes));
            }
        }
    }

    /// Returns all uncommitted bytes in write order, their last time, and whether they clear privileges.
    pub(crate) fn copy(&self) -> (Vec<(u64, Bytes)>, Timestamp, bool) {
        let dirty = self
            .dirty
            .overlapping(FileRange::of(0, u64::MAX))
            .map(|(at, bytes)| (at, Bytes::copy_from_slice(bytes)));
        let segments = self
            .batches
            .iter()
            .flat_map(|batch| batch.segments.clone())
            .chain(dirty);
        let kills = self.kill_privileges || self.batches.iter().any(|batch| batch.kill_privileges);
        (segments.collect(), self.dirty_mtime, kills)
    }

    /// Whether `range` has bytes that are not committed.
    pub(crate) fn touches(&self, range: FileRange) -> bool {
        let touched = |b: &Batch| {
            let mut segments = b.segments.iter();
            segments.any(|(at, bytes)| {
                !FileRange::of(*at, bytes.len() as u64)
                    .overlap(range)
                    .is_empty()
            })
        };
        self.dirty.touches(range) || self.batches.iter().any(touched)
    }

    /// Holds granted space until the dirty data is committed.
    pub(crate) fn charge(&mut self, charge: Charge) {
        charge.add_to(&mut self.charges);
    }

    /// Records that `range` is about to be written back from a mapping with these `origins`. A page that
    /// replaces dirty data builds on it, and so inherits its origin.
    pub(crate) fn note_pages(&mut self, range: FileRange, origins: &Origins) {
        let dirty = self.dirty.overlapping(range);
        for gap in gaps(
            range,
            dirty.map(|(at, bytes)| FileRange::of(at, bytes.len() as u64)),
        ) {
            origins.add_to(&mut self.dirty_pages, gap);
        }
    }

    /// Records that a write is about to replace `range`. All its bytes count as changed.
    pub(crate) fn note_claimed(&mut self, range: FileRange) {
        self.dirty_pages.remove(range);
    }

    fn pages(&self) -> impl Iterator<Item = &Pages> {
        self.batches
            .iter()
            .map(|batch| &batch.pages)
            .chain([&self.dirty_pages])
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.pages().any(|pages| !pages.is_empty())
    }

    /// As [`Batch::is_outdated`], for all uncommitted data.
    pub(crate) fn is_outdated(&self) -> bool {
        self.pages()
            .flat_map(Pages::iter)
            .any(|(_, origin)| origin.is_some())
    }

    /// As [`Batch::is_outdated`], for the uncommitted data in `range`.
    pub(crate) fn is_outdated_in(&self, range: FileRange) -> bool {
        self.pages()
            .flat_map(|pages| pages.within(range))
            .any(|(_, origin)| origin.is_some())
    }

    /// Makes `former` the origin of all pages that are not outdated already. It has this buffer's writes.
    pub(super) fn outdate(&mut self, former: &Arc<Former>) {
        let batches = self
            .batches
            .iter_mut()
            .map(|batch| (&mut batch.pages, batch.segments.len()));
        let mut writes = 0;
        for (pages, segments) in batches.chain([(&mut self.dirty_pages, 0)]) {
            for origin in pages.values_mut() {
                let former = former.clone();
                origin.get_or_insert(Origin { former, writes });
            }
            writes += segments;
        }
    }

    /// Joins the outdated batches at the front, because each batch costs a merge and a commit. A full buffer
    /// makes a batch of every few pages. A page that builds on an earlier batch must wait for its commit.
    pub(crate) fn join_outdated(&mut self) {
        let Some(mut first) = self.batches.pop_front() else {
            return;
        };
        let mut taken = RangeMap::default();
        first.ranges().for_each(|range| taken.insert(range, ()));
        while let Some(later) = self.batches.pop_front_if(|later| {
            let parts = |one: &Batch| Some(one.segments.len().max(one.sent()?.extents.len()));
            let is_free = |range| taken.within(range).next().is_none();
            (parts(&first).zip(parts(later))).is_some_and(|(one, more)| one + more <= SEGMENTS_MAX)
                && first.bytes < JOINED_BYTES_MAX
                && later.is_outdated()
                && later.ranges().all(is_free)
        }) {
            later.ranges().for_each(|range| taken.insert(range, ()));
            first.join(later);
        }
        self.batches.push_front(first);
    }

    /// Adds a write to the dirty data.
    pub(crate) fn put(
        &mut self,
        offset: u64,
        data: &[u8],
        mtime: Timestamp,
        kill_privileges: bool,
        charge: Option<Charge>,
    ) -> Put {
        if let Some(charge) = charge {
            self.charge(charge);
        }
        let before = self.dirty.bytes();
        let grown = self.dirty.write(offset, data);
        self.writes += 1;
        self.dirty_mtime = mtime;
        self.has_shown_later = false;
        self.kill_privileges |= kill_privileges;
        let much = grown >= STREAM_BYTES || self.dirty.segments() >= SEGMENTS_MAX;
        Put {
            overwritten: data.len() as u64 - (self.dirty.bytes() - before),
            starts_write_back: much && self.in_flight() < self.in_flight_max,
        }
    }

    /// Retains the record of the last write until its commit. Returns whether to start write-back.
    pub(crate) fn add_record(&mut self, record: Recorded, bytes: usize) -> bool {
        self.records.push(record);
        self.recorded_bytes += bytes + Recorded::BYTES_MIN;
        self.recorded_bytes >= RECORDED_BYTES_MAX
    }

    /// Marks the file as queued for background write-back. Returns false if it already was.
    pub(crate) fn start_aging(&mut self) -> bool {
        !std::mem::replace(&mut self.aging, true)
    }

    pub(crate) fn stop_aging(&mut self) {
        self.aging = false;
    }

    /// Whether another write-back should follow the last one at once.
    pub(crate) fn has_backlog(&self) -> bool {
        self.dirty.bytes() >= STREAM_BYTES as u64 && self.in_flight() < self.in_flight_max
    }

    /// Whether dirty data follows an uncommitted inline batch.
    pub(crate) fn is_behind_inline(&self) -> bool {
        let front = self.batches.front();
        front.is_some_and(|b| matches!(b.stage, Stage::Inline)) && !self.dirty.is_empty()
    }

    /// Moves all dirty data into batches and returns their numbers; several if one commit cannot
    /// hold it. A write request is never split, because the commit is its atomic point (D4).
    pub(crate) fn take(&mut self, committed: &Committed) -> Vec<u64> {
        let segments = self.dirty.take();
        let size = committed.attr.size;
        let small = self.batches.is_empty() && committed.content.inlined(size, &segments).is_some();
        let mut kill_privileges = std::mem::take(&mut self.kill_privileges);
        let mut numbers = Vec::new();
        let all_pages = std::mem::take(&mut self.dirty_pages);
        for segments in part(segments) {
            let mut pages = Pages::default();
            for (at, bytes) in &segments {
                let inside = all_pages.within(FileRange::of(*at, bytes.len() as u64));
                inside.for_each(|(range, origin)| pages.insert(range, origin.clone()));
            }
            self.next_batch += 1;
            numbers.push(self.next_batch);
            self.batches.push_back(Batch {
                number: self.next_batch,
                bytes: segments.iter().map(|(_, b)| b.len() as u64).sum(),
                segments,
                mtime: self.dirty_mtime,
                kill_privileges: std::mem::take(&mut kill_privileges),
                stage: if small { Stage::Inline } else { Stage::Sending },
                writes: self.writes,
                charges: Vec::new(),
                records: Vec::new(),
                pages,
                is_merged: false,
            });
        }
        let charges = std::mem::take(&mut self.charges);
        let records = std::mem::take(&mut self.records);
        self.recorded_bytes = 0;
        if let Some(last) = self.batches.back_mut() {
            last.charges.extend(charges);
            last.records.extend(records);
        }
        numbers
    }

    /// Whether no batch up to write number `writes` is in flight to minions.
    pub(crate) fn is_replicated(&self, writes: u64) -> bool {
        let mut batches = self.batches.iter();
        !batches.any(|b| b.writes <= writes && matches!(b.stage, Stage::Sending))
    }

    /// Whether every batch up to write number `writes` is committed or dropped.
    pub(crate) fn is_committed(&self, writes: u64) -> bool {
        self.batches.front().is_none_or(|b| b.writes > writes)
    }

    /// Marks the batches up to `upto` that reference `block` for resending, and returns them.
    pub(crate) fn unsend(&mut self, block: BlockId, upto: u64) -> Vec<u64> {
        let mut again = Vec::new();
        for batch in self.batches.iter_mut().filter(|b| b.number <= upto) {
            let names = match &batch.stage {
                Stage::Sent(sent) => sent.extents.iter().any(|e| e.block == block),
                _ => false,
            };
            if names {
                batch.stage = Stage::Sending;
                again.push(batch.number);
            }
        }
        again
    }

    /// Removes and returns the batches up to `upto`.
    pub(crate) fn pop_committed(&mut self, upto: u64) -> Vec<Batch> {
        let count = self.batches.partition_point(|b| b.number <= upto);
        self.batches.drain(..count).collect()
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Batch> {
        let at = self.batches.iter().position(|b| b.number == number)?;
        self.batches.remove(at)
    }

    /// Drops all data beyond the committed `size`. If no batch up to `upto` grows the file, drops
    /// those batches instead. Returns the bytes dropped.
    pub(crate) fn drop_growth(&mut self, size: u64, upto: u64) -> u64 {
        let before = self.in_flight();
        let grows = self
            .batches
            .iter()
            .any(|b| b.number <= upto && b.end() > size);
        let mut dirty = 0;
        if grows {
            self.batches.iter_mut().for_each(|b| b.cut(size));
            self.batches.retain(|b| !b.segments.is_empty());
            dirty = self.dirty.cut(size);
            self.dirty_pages.remove(FileRange::of(size, u64::MAX));
        } else {
            self.batches.retain(|b| b.number > upto);
        }
        if self.dirty.is_empty() {
            self.charges.clear();
            self.records.clear();
        }
        before - self.in_flight() + dirty
    }
}

/// Splits segments at the first gap after each [`SEGMENTS_MAX`]. A write request contains no gap.
fn part(segments: Vec<(u64, Bytes)>) -> Vec<Vec<(u64, Bytes)>> {
    let mut parts: Vec<Vec<(u64, Bytes)>> = Vec::new();
    let mut end = None;
    for (at, bytes) in segments {
        let next = at + bytes.len() as u64;
        match parts.last_mut() {
            Some(last) if last.len() < SEGMENTS_MAX || end == Some(at) => last.push((at, bytes)),
            _ => parts.push(vec![(at, bytes)]),
        }
        end = Some(next);
    }
    parts
}
