//! Runs the commits and merges of a file against a model of the master, the minions and the kernel's pages.

use super::{
    Mapping, Stage, State,
    commits::Next,
    content::plan_of,
    merges::{Doubt, Fetched},
};
use crate::{
    cache::attr,
    link::{self, Session},
    read::{Source, Span},
    record::{FileId, FileJournal},
    write::Sent,
};
use bytes::Bytes;
use dfs_host::journal::Journal;
use dfs_proto::{
    attr::Attr,
    block::{BlockPlace, Capability},
    change::{CommitBytes, FileCommit},
    extent::{Extent, FileRange},
    id::BlockId,
    time::Timestamp,
    view::{self, Layout, View},
};
use proptest::prelude::*;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const PAGE: usize = 4;
const BYTES: usize = 3 * PAGE;
const BLOCK: BlockId = BlockId(1);
const NOW: Duration = Duration::ZERO;

type File = [u8; BYTES];

fn place() -> BlockPlace {
    BlockPlace {
        block: BLOCK,
        replicas: Vec::new(),
        sealed: None,
        placement: 0,
        capability: Capability::default(),
    }
}

/// The master, and one block on the minions.
#[derive(Default)]
struct Cluster {
    file: File,
    /// The offset of each byte in the block, unless the file is inline.
    offsets: Option<[u32; BYTES]>,
    version: u64,
    block: Vec<u8>,
}

impl Cluster {
    fn attr(&self) -> Attr {
        let time = Timestamp::from_nanos(self.version.into());
        Attr {
            mtime: time,
            ctime: time,
            ..attr(self.version, BYTES as u64)
        }
    }

    fn view(&self) -> View {
        let extent = |(file_offset, block_offset)| Extent {
            file_offset,
            len: 1,
            block: BLOCK,
            block_offset,
        };
        let content = match self.offsets {
            None => view::Content::Inline(Bytes::copy_from_slice(&self.file)),
            Some(offsets) => view::Content::Extents(Layout {
                extents: (0..).zip(offsets).map(extent).collect(),
                blocks: vec![place()],
                from: 0,
                until: u64::MAX,
            }),
        };
        let attr = self.attr();
        View { attr, content }
    }

    fn append(&mut self, segments: &[(u64, Bytes)]) -> Sent {
        let extents = segments.iter().map(|(at, bytes)| {
            let block_offset = self.block.len().try_into().unwrap();
            self.block.extend_from_slice(bytes);
            Extent {
                file_offset: *at,
                len: bytes.len().try_into().unwrap(),
                block: BLOCK,
                block_offset,
            }
        });
        Sent {
            extents: extents.collect(),
            places: vec![Arc::new(place())],
            unsynced: BTreeMap::new(),
        }
    }

    fn point_at(&mut self, extents: &[Extent]) {
        let offsets = self.offsets.get_or_insert_default();
        for one in extents {
            let start = usize::try_from(one.file_offset).unwrap();
            for (at, offset) in (start..).zip(one.block_offset..one.block_end()) {
                (offsets[at], self.file[at]) = (offset, self.block[offset as usize]);
            }
        }
    }

    /// Returns whether the master accepts the commit.
    fn commit(&mut self, commit: &FileCommit) -> bool {
        match &commit.bytes {
            CommitBytes::Inline {
                offset,
                bytes,
                data_version,
            } if *data_version == self.version && self.offsets.is_none() => {
                self.file[*offset as usize..][..bytes.len()].copy_from_slice(bytes);
            }
            CommitBytes::Extents {
                extents,
                from_inline,
            } if from_inline.map_or(self.offsets.is_some(), |base| base == self.version) => {
                self.point_at(extents);
            }
            _ => return false,
        }
        self.version += 1;
        true
    }

    /// Another client's write. One of a zero moves an inline file to the block.
    fn write(&mut self, at: usize, byte: u8) {
        self.file[at] = byte;
        let range = match self.offsets {
            Some(_) => Some(at..at + 1),
            None => (byte == 0).then_some(0..BYTES),
        };
        if let Some(range) = range {
            let segment = (range.start as u64, Bytes::from(self.file[range].to_vec()));
            let sent = self.append(&[segment]);
            self.point_at(&sent.extents);
        }
        self.version += 1;
    }

    fn read(&self, span: &Span) -> Bytes {
        let len = usize::try_from(span.range.len()).unwrap();
        match &span.source {
            Source::Zeros => vec![0; len].into(),
            Source::Bytes(bytes) => bytes.clone(),
            Source::Stored { offset, .. } => self.block[*offset as usize..][..len].to_vec().into(),
        }
    }
}

struct World {
    cluster: Cluster,
    state: State,
    /// The inline bytes that have been copied to the block, with their data version.
    moved: Option<(Sent, u64)>,
    /// The kernel's pages by their offset.
    pages: BTreeMap<usize, Vec<u8>>,
}

impl World {
    fn new() -> World {
        let cluster = Cluster::default();
        let (view, number) = (cluster.view(), 1);
        let inode = view.attr.inode;
        let journal = FileJournal::new(&Journal::default(), FileId { number, inode });
        let limits = (Arc::default(), u64::MAX);
        let mut state = State::new(Session::unconnected(), journal, (view, 0), limits);
        state.mapping = Mapping::Possible;
        World {
            cluster,
            state,
            moved: None,
            pages: BTreeMap::new(),
        }
    }

    /// Reads as a program would, unless that must wait for a merge or a view.
    fn read(&self, start: usize, len: usize) -> Option<Vec<u8>> {
        let (state, range) = (&self.state, FileRange::of(start as u64, len as u64));
        if state.committed.stale || state.buffer.is_outdated_in(range) {
            return None;
        }
        let mut plan = plan_of(&state.committed.content, range, false).ok()?;
        state.buffer.paint(&mut plan, range);
        let spans = plan.spans.iter();
        Some(spans.flat_map(|span| self.cluster.read(span)).collect())
    }

    fn put(&mut self, at: usize, bytes: &[u8], is_page: bool) {
        let (state, at) = (&mut self.state, at as u64);
        state.note_write(FileRange::of(at, bytes.len() as u64), is_page);
        state.buffer.put(at, bytes, Timestamp::EPOCH, false, None);
    }

    /// Stores a byte through the mapping. Returns false if its page cannot be read yet.
    fn store(&mut self, at: usize, byte: u8) -> bool {
        let start = at / PAGE * PAGE;
        if !self.pages.contains_key(&start) {
            let Some(page) = self.read(start, PAGE) else {
                return false;
            };
            (self.state.origins).renew(FileRange::of(start as u64, PAGE as u64));
            self.pages.insert(start, page);
        }
        self.pages.get_mut(&start).unwrap()[at - start] = byte;
        true
    }

    fn write_back(&mut self, start: usize) {
        if let Some(page) = self.pages.get(&start).cloned() {
            self.put(start, &page, true);
        }
    }

    /// Completes the replication of one batch, in any order.
    fn arrive(&mut self, choice: usize) {
        let all = self.state.buffer.batches().iter();
        let sending = Vec::from_iter(all.filter(|batch| matches!(batch.stage, Stage::Sending)));
        if let Some(batch) = sending.get(choice % sending.len().max(1)) {
            let (number, sent) = (batch.number, self.cluster.append(&batch.segments));
            self.state.buffer.batch(number).unwrap().note_arrived(sent);
        }
    }

    fn learn(&mut self) {
        let (view, index) = (self.cluster.view(), self.cluster.version);
        self.state.learn(view, index, (Timestamp::EPOCH, NOW));
    }

    fn merge(&mut self, number: u64) {
        self.state.buffer.join_outdated();
        let Ok(differences) = self.state.differences() else {
            return self.learn();
        };
        let fetched = differences.iter().map(|one| -> Fetched {
            let old = one.old.as_ref().map(|old| self.cluster.read(old));
            (one.new.range.start, old, self.cluster.read(&one.new))
        });
        let (fetched, era) = (Vec::from_iter(fetched), self.state.origins.era);
        let merged = self.state.merge((number, era), &fetched).unwrap();
        assert_eq!(merged.lost, None);
    }

    /// One round of the commit loop.
    fn step(&mut self) {
        match self.state.next(self.moved.as_ref(), NOW) {
            Next::Nothing => {}
            Next::Propose(proposal) if self.cluster.commit(&proposal.commit) => {
                let source = link::Source {
                    index: self.cluster.version,
                    stamp: None,
                    quota: None,
                    deferred: 0,
                };
                (self.state).accept(&proposal, &self.cluster.attr(), source, NOW);
                self.moved = None;
            }
            Next::Propose(_) => self.learn(),
            Next::Ask => match self.state.doubt(NOW) {
                Some(Doubt::Outdated(number)) => self.merge(number),
                Some(Doubt::Layout(_)) | None => self.learn(),
            },
            Next::Send(number) => self.state.buffer.batch(number).unwrap().stage = Stage::Sending,
            Next::Move(bytes, version) => {
                self.moved = Some((self.cluster.append(&[(0, bytes)]), version));
            }
        }
    }

    fn drain(&mut self) {
        self.state.take();
        for _ in 0..8 * self.state.buffer.batches().len() {
            self.arrive(0);
            self.step();
        }
        assert!(self.state.buffer.is_empty(), "the commits make no progress");
    }
}

fn steps() -> impl Strategy<Value = Vec<(u8, usize, u8)>> {
    prop::collection::vec((0..12_u8, 0..BYTES, 0..3_u8), 1..80)
}

proptest! {
    #[test]
    fn reads_show_all_writes_and_the_master_has_a_prefix_of_them(steps in steps()) {
        let (mut world, mut file) = (World::new(), File::default());
        // The file after each write, from the last committed one on (D7).
        let mut states = vec![file];
        for (step, at, byte) in steps {
            match step {
                0..3 => {
                    let end = BYTES.min(at + 3);
                    file[at..end].fill(byte);
                    world.put(at, &file[at..end], false);
                    states.push(file);
                }
                3..5 => _ = world.state.take(),
                5..7 => world.arrive(at),
                7 => world.learn(),
                _ => world.step(),
            }
            let committed = states.iter().position(|one| *one == world.cluster.file);
            states.drain(..committed.expect("the master has a state that never was"));
            prop_assert_eq!(world.read(0, BYTES), Some(file.to_vec()));
        }
        world.drain();
        prop_assert_eq!(world.cluster.file, file);
    }

    /// The mapping stores to the even bytes, and another client writes the odd ones.
    #[test]
    fn mapped_pages_neither_lose_a_store_nor_erase_another_clients_byte(steps in steps()) {
        let (mut world, mut file) = (World::new(), File::default());
        for (step, at, byte) in steps {
            match step {
                0 | 1 if world.store(at & !1, byte) => file[at & !1] = byte,
                2 => {
                    world.cluster.write(at | 1, byte);
                    file[at | 1] = byte;
                }
                3 | 4 => world.write_back(at / PAGE * PAGE),
                5 => _ = world.state.take(),
                6 | 7 => world.arrive(at),
                8 => world.learn(),
                _ => world.step(),
            }
            let mut odd = (1..BYTES).step_by(2);
            prop_assert!(odd.all(|at| world.cluster.file[at] == file[at]));
        }
        (0..BYTES).step_by(PAGE).for_each(|start| world.write_back(start));
        world.drain();
        prop_assert_eq!(world.cluster.file, file);
    }
}
