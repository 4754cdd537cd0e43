//! Copies a stopped master's small tables to a new folder, and adds millions of files, for bench/large.py.
//!
//! The source needs an empty directory `/tree`, two snapshots of it, and some extents in sealed blocks.
//! The new files share the bytes of those extents, and appear in both snapshots.

mod shape;
mod stream;

use bytes::Bytes;
use dfs_meta::{
    apply::{Machine, Settings, Storage},
    snapshots::index,
    tables::{
        key::{EndingId, Key, KeyRange, LinkId, all},
        row::{self, Row},
        rows::{
            Body, DirentRow, EndingRow, EraRow, ExtentId, ExtentRow, InlineRow, InodeRow, LinkRow,
            ListingRow, ReservedInodesRow, TotalsRow, UseRow,
        },
        txn::{Direction, Rows},
        version::{Version, stamped, unstamped},
    },
};
use dfs_proto::{attr::FileKind, id::InodeId, name::Name, time::Timestamp};
use shape::{Entry, Shape};
use std::{error::Error, io, ops::ControlFlow, thread};
use stream::{Pairs, Stream, encoded};

type Fallible<T> = Result<T, Box<dyn Error>>;

/// One file in this many has an extent, and the next one has inline bytes.
const FILLED: usize = 10;
const INLINE: &[u8] = &[b'x'; 64];
/// One inode in this many had another mode in the earlier snapshots.
const CHANGED: usize = 199;

struct Tree {
    shape: Shape,
    /// The existing extents, ordered by block.
    extents: Vec<ExtentRow>,
    /// The newest snapshot.
    newest: u32,
    time: Timestamp,
}

impl Tree {
    fn plan(read: &impl Rows, sizes: [u64; 3]) -> Fallible<Tree> {
        if !index::is_complete(read)? {
            return Err("the index of changes is incomplete".into());
        }
        let top = read.row::<DirentRow>((InodeId::ROOT, &Name::new(b"tree")?))?;
        let top = top.ok_or("/tree is missing")?.inode;
        let empty = read.row::<InodeRow>(top)?.filter(|row| row.size == 0);
        let first = read
            .row::<ReservedInodesRow>(())?
            .ok_or("no inodes are reserved")?
            .until;
        let newest = read.row::<EraRow>(())?.and_then(|era| era.newest);
        let mut extents = read.page(
            all::every_extent().prefix(),
            usize::MAX,
            |_, row: ExtentRow| row,
        )?;
        extents.sort_by_key(|row| row.block);
        extents.dedup_by_key(|row| row.block);
        extents.first().ok_or("no file has an extent")?;
        Ok(Tree {
            shape: Shape::new(top, first, sizes),
            extents,
            newest: newest
                .filter(|newest| *newest > 0)
                .ok_or("two snapshots are needed")?,
            time: empty.ok_or("/tree is not empty")?.btime,
        })
    }

    /// Every `step`th inode, from the one at `start`.
    fn every(&self, step: usize, start: usize) -> impl Iterator<Item = InodeId> {
        self.shape
            .inodes
            .clone()
            .skip(start)
            .step_by(step)
            .map(InodeId)
    }

    /// The files among [`Tree::every`].
    fn files(&self, step: usize, start: usize) -> impl Iterator<Item = InodeId> {
        self.every(step, start)
            .filter(|inode| self.shape.counts(*inode).1 == 0)
    }

    fn place(&self, inode: InodeId) -> usize {
        usize::try_from(inode.0 - self.shape.inodes.start).expect("32 bits")
    }

    fn extent(&self, inode: InodeId) -> (ExtentId, ExtentRow) {
        let row = self.extents[self.place(inode) / FILLED % self.extents.len()];
        (
            ExtentId {
                inode,
                generation: 0,
                offset: 0,
            },
            row,
        )
    }

    fn count_entries(&self, directory: InodeId, row: &mut InodeRow) {
        let (subdirectories, entries) = self.shape.counts(directory);
        row.links = 2 + u32::try_from(subdirectories).expect("32 bits");
        (row.size, row.next_cookie) = (entries, entries + 1);
    }

    fn inode(&self, inode: InodeId) -> InodeRow {
        let entry = self.shape.entry(inode);
        let user = 1000 + (entry.parent.0 % 20) as u32;
        let mut row = InodeRow::new(entry.kind, 0o755, (user, user), self.time);
        if entry.kind == FileKind::Directory {
            row.parent = entry.parent;
            self.count_entries(inode, &mut row);
            return row;
        }
        (row.body, row.extents, row.size) = match self.place(inode) % FILLED {
            0 => (Body::Extents, 1, self.extent(inode).1.len.into()),
            1 => (Body::Inline, 0, INLINE.len() as u64),
            _ => (Body::Empty, 0, 0),
        };
        (row.links, row.stored) = (1, row.size);
        row
    }

    /// The source's rows, with the counts of the new tree.
    fn existing(&self, read: &impl Rows) -> Fallible<Pairs> {
        let (mut rows, Shape { top, inodes, .. }) = (Pairs::new(), &self.shape);
        read.visit(&KeyRange::all(), Direction::Up, &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        edit(&mut rows, *top, |row: &mut InodeRow| {
            self.count_entries(*top, row)
        })?;
        edit(&mut rows, (), |row: &mut ReservedInodesRow| {
            row.until = inodes.end
        })?;
        edit(&mut rows, (), |row: &mut TotalsRow| {
            let filled = self.files(FILLED, 0).chain(self.files(FILLED, 1));
            row.stored += filled.map(|inode| self.inode(inode).stored).sum::<u64>();
            row.inodes += inodes.end - inodes.start;
        })?;
        Ok(rows)
    }

    /// Writes the tables with capital letters, in the order of those.
    fn write_present(&self, out: &mut Stream) -> io::Result<()> {
        for inode in self.shape.listed() {
            let entry = self.shape.entry(inode);
            let cookie = entry.cookie;
            out.put((entry.parent, &entry.name()), &DirentRow { inode, cookie })?;
        }
        for (id, row) in self.files(FILLED, 0).map(|inode| self.extent(inode)) {
            out.put(id, &row)?;
        }
        for inode in self.files(FILLED, 1) {
            out.put(inode, &InlineRow(Bytes::from_static(INLINE)))?;
        }
        for inode in self.every(1, 0) {
            let since = self.newest * u32::from(self.place(inode).is_multiple_of(CHANGED));
            out.put_bytes(
                &Key::Inode(inode).bytes(),
                &stamped(since, &encoded(&self.inode(inode))),
            )?;
        }
        for inode in self.shape.listed() {
            let entry = self.shape.entry(inode);
            let (name, kind) = (entry.name(), entry.kind);
            out.put(
                (entry.parent, entry.cookie),
                &ListingRow { name, inode, kind },
            )?;
        }
        for block in 0..self.extents.len() {
            for inode in self.files(FILLED * self.extents.len(), FILLED * block) {
                let (id, row) = self.extent(inode);
                out.put(id.reverse(row, None), &UseRow { len: row.len })?;
            }
        }
        Ok(())
    }

    /// Writes the tables with small letters.
    fn write_past(&self, out: &mut Stream) -> io::Result<()> {
        for inode in self.every(1, 0) {
            let Entry { parent, cookie, .. } = self.shape.entry(inode);
            out.put(
                LinkId {
                    inode,
                    parent,
                    cookie,
                    until: None,
                },
                &LinkRow { name: None },
            )?;
        }
        let (since, until) = (0, self.newest);
        for inode in self.every(CHANGED, 0) {
            let of = &Key::Inode(inode).bytes();
            let row = &encoded(&InodeRow {
                mode: 0o775,
                ..self.inode(inode)
            });
            let version = Version {
                since,
                ended: self.time,
                cause: &[],
                row,
            };
            out.put_bytes(&Key::Version { of, until }.bytes(), &version.encode())?;
        }
        for inode in self.every(CHANGED, 0) {
            let of = &Key::Inode(inode).bytes();
            out.put(EndingId { of, since, until }, &EndingRow)?;
        }
        Ok(())
    }
}

/// Changes a row in all snapshots that have it.
fn edit<R: Row>(rows: &mut Pairs, id: R::Id<'_>, change: impl FnOnce(&mut R)) -> Fallible<()> {
    let key = R::key(id).bytes();
    let value = rows.get_mut(&*key).ok_or("the tables are not formatted")?;
    let mut row = row::decode(&key, value)?;
    change(&mut row);
    *value = stamped(unstamped(value).0, &encoded(&row)).into();
    Ok(())
}

fn main() -> Fallible<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [source, target, files, part, scatter] = &words[..] else {
        return Err("usage: large_tables SOURCE TARGET FILES FILES_IN_A_PART SCATTER".into());
    };
    let number = |word: &str| {
        word.parse::<std::num::NonZeroU32>()
            .map(|number| u64::from(number.get()))
    };
    let open = |folder: &str| Machine::open(&Storage::Folder(folder.into()), Settings::default());
    let reader = open(source)?.reader();
    let tree = Tree::plan(
        &reader.view_tables(),
        [number(files)?, number(part)?, number(scatter)?],
    )?;
    // An existing target may be the tables of a master.
    std::fs::create_dir(target)?;
    let (image, pipe) = io::pipe()?;
    let mut out = Stream::new(tree.existing(&reader.view_tables())?, pipe);
    let writer = thread::spawn(move || {
        tree.write_present(&mut out)?;
        tree.write_past(&mut out)?;
        out.end()
    });
    open(target)?.install(&mut io::BufReader::with_capacity(1 << 16, image))?;
    println!(
        "{} rows",
        writer.join().map_err(|_| "the writer has failed")??
    );
    Ok(())
}
