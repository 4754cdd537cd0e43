//! Read-only queries on the applied metadata, from any thread and without the log.
//!
//! Each call sees the tables between two log entries, and may wait for the disk.

pub use crate::{
    blocks::{
        collect_garbage::is_due,
        fragmentation::{Holes, RANGES_MAX, Runs, Taken, moves, search, splits_clones},
        marks, retained,
    },
    snapshots::index,
    tables::{
        rows::{
            BlockRow, BlockState, KeyNumberRow, MinionRow, QuotaRow, RecoveredRow as Recovered,
            ReplicaHealth, ReservedInodesRow, ScatteredRow, SessionRow, Stretch,
            TotalsRow as Totals, Wants,
        },
        txn::{Image, Stored},
    },
};
use crate::{
    blocks::{fragmentation, space},
    command::Position,
    locks,
    namespace::{lookup, xattr},
    quota::query,
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        rows::{
            EpochsRow, FilesystemRow, FragmentedRow, HolesRow, InodeRow, OpenRow, PolicyRow,
            ReplyRow, TotalsRow, UnusedRow, UseRow, WritingRow,
        },
        txn::{Direction, Rows, Tables, View as TablesView},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    block::Copies,
    change::{Logged, Ticket},
    error::FsError,
    id::{BlockId, FilesystemId, InodeId, MinionId, SessionId},
    minion::BlockRange,
    name::Name,
    session::{LockHeld, LockOwner, LockWish},
    time::Timestamp,
    view::{Cookie, Layout, Listing, View},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

/// A handle to the tables; cheap to clone.
#[derive(Clone, Debug)]
pub struct Reader {
    pub(crate) tables: Tables,
}

impl Reader {
    /// Reads these tables.
    pub fn of(tables: Tables) -> Reader {
        Reader { tables }
    }

    fn logged<T>(
        &self,
        read: impl FnOnce(&TablesView) -> Result<T, FsError>,
    ) -> Result<Logged<T>, FsError> {
        self.lent(read, |_| false)
    }

    /// Runs `read`, then lets `lend` decide whether the result is leased. On the applier's thread
    /// nothing is applied in between, so any change unknown to `lend` will find the new holder.
    pub fn lent<T>(
        &self,
        read: impl FnOnce(&TablesView) -> Result<T, FsError>,
        lend: impl FnOnce(&T) -> bool,
    ) -> Result<Logged<T>, FsError> {
        let view = self.tables.view();
        let answer = read(&view)?;
        let leased = lend(&answer);
        let index = view.index();
        Ok(Logged {
            index,
            leased,
            writes: None,
            quota: None,
            answer,
        })
    }

    /// Returns a view of the current tables. The file grows while it is held.
    pub fn view_tables(&self) -> TablesView {
        self.tables.view()
    }

    /// The index of the last entry applied.
    pub fn applied(&self) -> u64 {
        self.tables.index()
    }

    /// The last entry that is in the tables' file, synced: the log may be purged up to there.
    pub fn checkpointed(&self) -> Position {
        self.tables.checkpointed()
    }

    /// The error of the last checkpoint, if it failed.
    pub fn checkpoint_failure(&self) -> Option<Damage> {
        self.tables.checkpoint_failure()
    }

    /// Everything as of the last checkpoint, as an engine-neutral stream of rows.
    pub fn image(&self) -> Result<Image, FsError> {
        Ok(self.tables.image()?)
    }

    /// See [`Tables::congestion`].
    pub fn congestion(&self) -> Option<Damage> {
        self.tables.congestion()
    }

    /// Whether the overlay is due for a checkpoint.
    pub fn is_large(&self) -> bool {
        self.tables.is_large()
    }

    /// Whether the overlay has grown so large that changes must wait for the running checkpoint.
    pub fn is_overfull(&self) -> bool {
        self.tables.is_overfull()
    }

    /// Whether the reply cache has this request.
    pub fn has_answered(&self, ticket: Ticket) -> Result<bool, FsError> {
        let answer = (ticket.session, ticket.sequence);
        Ok(self.tables.view().has::<ReplyRow>(answer)?)
    }

    /// Waits until no checkpoint is being written. Blocks.
    pub fn await_checkpoint(&self) {
        self.tables.settle();
    }

    /// The tables as of their last checkpoint, for full scans.
    pub fn stored(&self) -> Result<Stored, Damage> {
        self.tables.stored()
    }

    /// The bytes of the tables' file that rows use, and those that new rows can use.
    pub fn file_bytes(&self) -> Result<(u64, u64), Damage> {
        self.tables.file_bytes()
    }

    /// The file system; `None` before `Format`.
    pub fn filesystem(&self) -> Result<Option<FilesystemId>, FsError> {
        let row = self.tables.view().row::<FilesystemRow>(())?;
        Ok(row.map(|row| row.filesystem))
    }

    /// When the log was recovered from a copy, if it ever was.
    pub fn recovered(&self) -> Result<Option<Recovered>, FsError> {
        Ok(self.tables.view().row::<Recovered>(())?)
    }

    /// The number of the current block keys.
    pub fn key_number(&self) -> Result<u64, FsError> {
        let row = self.tables.view().row::<KeyNumberRow>(())?;
        Ok(row.unwrap_or_default().number)
    }

    /// The end of all reservations of inode ids; unknown after a recovery, which may lose some.
    pub fn reserved_inodes(&self) -> Result<Option<u64>, FsError> {
        let row = self.tables.view().row::<ReservedInodesRow>(())?;
        let until = row.map_or(0, |row| row.until);
        Ok(self.recovered()?.is_none().then_some(until))
    }

    /// The file system's totals.
    pub fn totals(&self) -> Result<Totals, FsError> {
        Ok(self.tables.view().row::<TotalsRow>(())?.unwrap_or_default())
    }

    /// The inode that `name` names in `parent`.
    pub fn lookup(&self, parent: InodeId, name: &Name) -> Result<Logged<Attr>, FsError> {
        self.logged(|view| lookup::lookup(view, parent, name))
    }

    /// The parent of directory `inode`; the root is its own parent.
    pub fn parent(&self, inode: InodeId) -> Result<Logged<Attr>, FsError> {
        self.logged(|view| lookup::parent(view, inode))
    }

    /// Attributes.
    pub fn getattr(&self, inode: InodeId) -> Result<Logged<Attr>, FsError> {
        self.logged(|view| lookup::getattr(view, inode))
    }

    /// Brings the rows of inodes into memory.
    pub fn load_inodes(&self, inodes: impl IntoIterator<Item = InodeId>) -> Result<(), FsError> {
        let view = self.tables.view();
        for inode in inodes {
            view.has::<InodeRow>(inode)?;
        }
        Ok(())
    }

    /// Attributes and content, with the first extents.
    pub fn view(&self, inode: InodeId) -> Result<Logged<View>, FsError> {
        self.logged(|view| lookup::view(view, inode))
    }

    /// The file's layout from offset `from`.
    pub fn locate(&self, inode: InodeId, from: u64) -> Result<Logged<Layout>, FsError> {
        self.logged(|view| lookup::locate(view, inode, from))
    }

    /// At most `limit` entries after a cookie.
    pub fn readdir(
        &self,
        inode: InodeId,
        after: Cookie,
        limit: u32,
        attrs: bool,
        lend: impl Fn(&Listing) -> bool,
    ) -> Result<Logged<Listing>, FsError> {
        let limit = usize::try_from(limit.max(1)).expect("32 bits");
        self.lent(
            |view| lookup::readdir(view, inode, after, limit, attrs),
            lend,
        )
    }

    /// The target of a symbolic link.
    pub fn readlink(&self, inode: InodeId) -> Result<Logged<Bytes>, FsError> {
        self.logged(|view| lookup::readlink(view, inode))
    }

    /// The value of an extended attribute.
    pub fn getxattr(&self, inode: InodeId, name: &[u8]) -> Result<Logged<Bytes>, FsError> {
        self.logged(|view| xattr::get(view, inode, name))
    }

    /// The names of all extended attributes.
    pub fn listxattr(&self, inode: InodeId) -> Result<Logged<Vec<Bytes>>, FsError> {
        self.logged(|view| xattr::list(view, inode))
    }

    /// A block's row.
    pub fn block(&self, block: BlockId) -> Result<Option<BlockRow>, FsError> {
        Ok(self.tables.view().row::<BlockRow>(block)?)
    }

    /// A page of all blocks after `after`, in the order of their ids.
    pub fn blocks(
        &self,
        after: BlockId,
        limit: usize,
    ) -> Result<Vec<(BlockId, BlockRow)>, FsError> {
        let range = KeyRange::after(all::blocks(), Key::Block(after));
        Ok(self
            .tables
            .view()
            .page(range, limit, |key, row| match key {
                Key::Block(block) => (block, row),
                _ => unreachable!("the range is of blocks"),
            })?)
    }

    /// The number of bytes of a block that files reference.
    pub fn live_bytes(&self, block: BlockId) -> Result<u32, FsError> {
        Ok(space::live_bytes(&self.tables.view(), block)?)
    }

    /// The end offset of a block's last referenced byte.
    pub fn named_end(&self, block: BlockId) -> Result<u32, FsError> {
        Ok(space::named_end(&self.tables.view(), block)?)
    }

    /// Up to `limit` files that reference a block.
    pub fn users(&self, block: BlockId, limit: usize) -> Result<Vec<InodeId>, FsError> {
        let (range, mut inodes) = (all::uses(block).prefix(), BTreeSet::new());
        self.tables
            .view()
            .each(range, Direction::Up, |key, _: UseRow| {
                if let Key::Use { inode, .. } = key {
                    inodes.insert(inode);
                }
                match inodes.len() < limit {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
        Ok(Vec::from_iter(inodes))
    }

    /// A block's live ranges, in their order for the compacted block.
    pub fn alive(&self, block: BlockId) -> Result<Vec<BlockRange>, FsError> {
        Ok(fragmentation::alive(&self.tables.view(), block)?)
    }

    /// A page of marked stretches.
    pub fn scattered(
        &self,
        Stretch { inode, offset }: Stretch,
        limit: usize,
    ) -> Result<Vec<(Stretch, ScatteredRow)>, FsError> {
        let range = KeyRange::after(all::scattered(), Key::Scattered(inode, offset));
        let pick = |key: Key<'_>, row| (marks::stretch_of(key), row);
        Ok(self.tables.view().page(range, limit, pick)?)
    }

    /// Whether a sealed block has enough scattered dead bytes to justify compaction.
    pub fn is_wasteful(&self, block: BlockId, row: &BlockRow) -> Result<bool, FsError> {
        let view = self.tables.view();
        let live = space::live_bytes(&view, block)?;
        let holes = view.row::<HolesRow>(block)?.unwrap_or_default();
        Ok(live > 0 && fragmentation::is_wasteful(&view, row, live, &holes)?)
    }

    /// A page of unsettled blocks, by session. These are open, or not confirmed as sealed on every
    /// replica.
    pub fn unsettled(
        &self,
        after: (SessionId, BlockId),
        limit: usize,
    ) -> Result<Vec<(SessionId, BlockId)>, FsError> {
        let (session, block) = after;
        let range = KeyRange::after(all::unsettled(), Key::Writing { session, block });
        let view = self.tables.view();
        Ok(view.page(range, limit, |key, _: WritingRow| match key {
            Key::Writing { session, block } => (session, block),
            _ => unreachable!("the range is of unsettled blocks"),
        })?)
    }

    /// A page of unreferenced blocks: since when, and whether their collection is decided.
    pub fn unused(
        &self,
        after: BlockId,
        limit: usize,
    ) -> Result<Vec<(BlockId, Timestamp, bool)>, FsError> {
        let range = KeyRange::after(all::unused(), Key::Unused(after));
        Ok(self
            .tables
            .view()
            .page(range, limit, |key, row: UnusedRow| match key {
                Key::Unused(block) => (block, row.since, row.collecting),
                _ => unreachable!("the range is of unused blocks"),
            })?)
    }

    /// A page of blocks that may have dead bytes.
    pub fn fragmented(
        &self,
        after: BlockId,
        limit: usize,
    ) -> Result<Vec<(BlockId, FragmentedRow)>, FsError> {
        let range = KeyRange::after(all::fragmented(), Key::Fragmented(after));
        Ok(self
            .tables
            .view()
            .page(range, limit, |key, row: FragmentedRow| match key {
                Key::Fragmented(block) => (block, row),
                _ => unreachable!("the range is of fragmented blocks"),
            })?)
    }

    /// Whether a punch of the block is decided but not yet completed by its minions.
    pub fn has_pending_punch(&self, block: BlockId) -> Result<bool, FsError> {
        let row = self.tables.view().row::<FragmentedRow>(block)?;
        Ok(row.is_some_and(|row| row.decided))
    }

    /// Whether any file references a block.
    pub fn is_used(&self, block: BlockId) -> Result<bool, FsError> {
        Ok(space::is_used(&self.tables.view(), block)?)
    }

    /// The end of the last bytes of a block that a file or a snapshot references.
    pub fn used_until(&self, block: BlockId) -> Result<u32, FsError> {
        let all = crate::blocks::uses::uses(&self.tables.view(), block)?;
        Ok(all
            .iter()
            .map(|one| one.extent.block_end())
            .max()
            .unwrap_or(0))
    }

    /// Whether a present file references a block.
    pub fn is_present(&self, block: BlockId) -> Result<bool, FsError> {
        Ok(space::is_present(&self.tables.view(), block)?)
    }

    /// A block's punched ranges; `None` if it has none, or if they overlap live bytes.
    pub fn holes(&self, block: BlockId) -> Result<Option<Holes>, FsError> {
        let view = self.tables.view();
        let count = view.row::<BlockRow>(block)?.map_or(0, |row| row.punched);
        let Some(HolesRow { ranges }) = view.row::<HolesRow>(block)?.filter(|_| count > 0) else {
            return Ok(None);
        };
        let live = space::live_ranges(&view, block, &mut 0)?;
        let overlap = |(start, end): &(u32, u32)| {
            let next = live.partition_point(|(_, until)| until <= start);
            live.get(next).is_some_and(|(from, _)| from < end)
        };
        Ok((!ranges.iter().any(overlap)).then_some(Holes { count, ranges }))
    }

    /// Whether `CollectGarbage` has rows to remove (large removed files, ended sessions).
    pub fn has_garbage_rows(&self) -> Result<bool, FsError> {
        let view = self.tables.view();
        let mut ended = view.any(all::trims().prefix())?;
        if !ended {
            view.each(
                all::sessions().prefix(),
                Direction::Up,
                |_, row: SessionRow| {
                    ended = row.ended;
                    match ended {
                        true => ControlFlow::Break(()),
                        false => ControlFlow::Continue(()),
                    }
                },
            )?;
        }
        Ok(ended)
    }

    /// The quotas that an inode is counted in, the nearest first.
    pub fn quotas_of(&self, inode: InodeId) -> Result<Vec<(InodeId, QuotaRow)>, FsError> {
        query::of(&self.tables.view(), inode)
    }

    /// A page of all quotas.
    pub fn quotas(
        &self,
        after: InodeId,
        limit: usize,
    ) -> Result<Vec<(InodeId, QuotaRow)>, FsError> {
        Ok(query::page(&self.tables.view(), after, limit)?)
    }

    /// Finds one parent and name for each inode, and blocks meanwhile. Without a complete index it
    /// scans all entries of the last checkpoint, or until `proceed` returns `false`.
    pub fn names_of(
        &self,
        inodes: &BTreeSet<InodeId>,
        proceed: impl Fn() -> bool,
    ) -> Result<BTreeMap<InodeId, (InodeId, Vec<u8>)>, FsError> {
        Ok(match index::is_complete(&self.tables.view())? {
            true => index::names_of(|| self.tables.view(), inodes)?,
            false => index::scan_names(&self.stored()?, inodes, proceed)?,
        })
    }

    /// The policy that an inode is under.
    pub fn policy(&self, inode: InodeId) -> Result<Option<Copies>, FsError> {
        let row = self.tables.view().row::<InodeRow>(inode)?;
        Ok(row.and_then(|row| row.policy))
    }

    /// A page of all directories that have a policy of their own.
    pub fn policies(
        &self,
        after: InodeId,
        limit: usize,
    ) -> Result<Vec<(InodeId, Copies)>, FsError> {
        let range = KeyRange::after(all::policies(), Key::Policy(after));
        let view = self.tables.view();
        let page = view.page(range, limit, |key, row: PolicyRow| match key {
            Key::Policy(directory) => (directory, row.copies),
            _ => unreachable!("the range is of policies"),
        })?;
        Ok(page)
    }

    /// Whether `Count` has something to count.
    pub fn is_counting(&self) -> Result<bool, FsError> {
        Ok(query::is_counting(&self.tables.view())?)
    }

    /// The recent epochs in ascending order, each with the log's last index at its start.
    pub fn epochs(&self) -> Result<Vec<(u64, u64)>, FsError> {
        let row = self.tables.view().row::<EpochsRow>(())?;
        Ok(row.unwrap_or_default().epochs)
    }

    /// A session's row.
    pub fn session(&self, session: SessionId) -> Result<Option<SessionRow>, FsError> {
        Ok(self.tables.view().row::<SessionRow>(session)?)
    }

    /// A page of all sessions after `after`; those that have ended are among them until they are
    /// cleared.
    pub fn sessions(
        &self,
        after: SessionId,
        limit: usize,
    ) -> Result<Vec<(SessionId, SessionRow)>, FsError> {
        let range = KeyRange::after(all::sessions(), Key::Session(after));
        Ok(self
            .tables
            .view()
            .page(range, limit, |key, row| match key {
                Key::Session(session) => (session, row),
                _ => unreachable!("the range is of sessions"),
            })?)
    }

    /// A page of the inodes that a session holds open.
    pub fn opens(
        &self,
        session: SessionId,
        after: InodeId,
        limit: usize,
    ) -> Result<Vec<InodeId>, FsError> {
        let from = Key::Open {
            session,
            inode: after,
        };
        let range = KeyRange::after(all::opens(session), from);
        let view = self.tables.view();
        Ok(view.page(range, limit, |key, _: OpenRow| match key {
            Key::Open { inode, .. } => inode,
            _ => unreachable!("the range is of open inodes"),
        })?)
    }

    /// Whether a session holds an inode open.
    pub fn holds(&self, session: SessionId, inode: InodeId) -> Result<bool, FsError> {
        Ok(self.tables.view().has::<OpenRow>((session, inode))?)
    }

    /// All locks on an inode.
    pub fn locks(&self, inode: InodeId) -> Result<Vec<LockHeld>, FsError> {
        Ok(locks::all_of(&self.tables.view(), inode)?)
    }

    /// Another owner's lock that conflicts with the request.
    pub fn lock_in_the_way(
        &self,
        inode: InodeId,
        owner: LockOwner,
        wish: &LockWish,
    ) -> Result<Logged<Option<LockHeld>>, FsError> {
        let held = self.logged(|view| Ok(locks::all_of(view, inode)?))?;
        Ok(Logged {
            index: held.index,
            leased: false,
            writes: None,
            quota: None,
            answer: locks::in_the_way(&held.answer, owner, wish),
        })
    }

    /// All registered minions.
    pub fn minions(&self) -> Result<Vec<(MinionId, MinionRow)>, FsError> {
        let range = all::minions().prefix();
        let view = self.tables.view();
        Ok(view.page(range, usize::MAX, |key, row| match key {
            Key::Minion(minion) => (minion, row),
            _ => unreachable!("the range is of minions"),
        })?)
    }
}
