//! A transaction: buffers one command's changes so that they apply atomically.
//!
//! It stamps each row that snapshots contain. Before it changes a row of a retained snapshot, it saves
//! an old version (H1). It also maintains the index of changes (H10).

mod retire;

use self::retire::{Fate, fate, last_saved};
use super::overlay::ShortKey;
use crate::tables::{
    damage::Damage,
    key::{Class, EndingId, Key, KeyRange},
    row::{self, Row},
    rows::{
        BoundedRow, Claim, DirentRow, EndingRow, EraRow, ExtentId, ExtentRow, FormerPolicyRow,
        IndexRow, InodeRow, LinkRow, Moment, QuotaRuleRow, SnapshotsRow, TrashRow, UseRow,
        VolumeRow,
    },
    txn::{
        merge,
        overlay::{Overlay, Slot},
        read::{Direction, Each, Read, Rows},
        view::View,
    },
    version::{End, Version, stamped, unstamped},
};
use dfs_proto::{attr::Attr, id::InodeId, name::Name, time::Timestamp};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    env,
    sync::LazyLock,
};

/// Whether to make the checks that only tests need. Users run the same build, and there an oversized command
/// must not stop every master that applies it.
static IS_CHECKED: LazyLock<bool> =
    LazyLock::new(|| cfg!(debug_assertions) || env::var_os("DFS_CHECK_TRANSACTIONS").is_some());

/// The most rows that a command changes (N14).
const CHANGED_MAX: usize = 65_536;

/// The most rows that a command's scans pass.
const SCANNED_MAX: usize = 4 * CHANGED_MAX;

/// After this many changed rows, a command leaves all work that can wait to a later one.
const STEP_ROWS: usize = 4096;

/// The reads that a transaction remembers.
const RECENT_READS: usize = 8;

/// A key and its value, if it has one.
type Found<'v> = (ShortKey, Option<&'v [u8]>);

/// A transaction.
pub struct Txn<'v> {
    below: &'v View,
    changes: Overlay,
    scratch: Vec<u8>,
    now: Timestamp,
    expects_wrong_clocks: bool,
    era: Option<EraRow>,
    is_indexed: Option<bool>,
    /// The addition to [`IndexRow::turnover`].
    turnover: (u64, u64),
    /// The first failed read of a write. It fails the whole transaction.
    failure: Option<Damage>,
    /// The rows that range scans have passed.
    scanned: Cell<usize>,
    /// The last reads from `below`, newest first. A removal reads its two rows ten times.
    recent: RefCell<VecDeque<Found<'v>>>,
    /// A claim, and the snapshot that already saves its process's older files. It is valid until the
    /// trash or the snapshots change, whose rows are too large to decode for each removal of a batch.
    pub(crate) trashed: Option<(Claim, Option<u32>)>,
}

impl<'v> Txn<'v> {
    /// Begins an empty transaction.
    pub fn above(below: &'v View) -> Txn<'v> {
        Txn {
            below,
            changes: Overlay::default(),
            scratch: Vec::new(),
            now: Timestamp::EPOCH,
            expects_wrong_clocks: false,
            era: None,
            is_indexed: None,
            turnover: (0, 0),
            failure: None,
            scanned: Cell::new(0),
            recent: RefCell::default(),
            trashed: None,
        }
    }

    /// Sets the command's time, which old versions record as their end, and the format level's rule for times.
    pub fn set_time(&mut self, now: Timestamp, expects_wrong_clocks: bool) {
        (self.now, self.expects_wrong_clocks) = (now, expects_wrong_clocks);
    }

    /// The command's time.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The moment of a change that was made at `time`.
    pub fn moment(&self, time: Timestamp) -> Moment {
        let applied = self.expects_wrong_clocks.then_some(self.now);
        Moment { time, applied }
    }

    /// Whether commands divide large work into steps (N14).
    pub fn is_bounded(&self) -> Result<bool, Damage> {
        self.has::<BoundedRow>(())
    }

    /// Whether the command has done one step's work.
    pub fn is_spent(&self) -> Result<bool, Damage> {
        Ok(self.changed() >= STEP_ROWS && self.is_bounded()?)
    }

    /// The number of changed rows.
    pub fn changed(&self) -> usize {
        self.changes.iter().len()
    }

    /// Inserts or overwrites a row.
    pub fn put<R: Row>(&mut self, id: R::Id<'_>, row: &R) {
        self.write(R::key(id), Some(row), false, &End::Unknown);
    }

    /// Inserts a row that must not exist. Cheaper than `put` for short-lived rows, which then never
    /// reach the disk.
    pub fn insert<R: Row>(&mut self, id: R::Id<'_>, row: &R) {
        assert!(
            !*IS_CHECKED || !matches!(self.has::<R>(id), Ok(true)),
            "{:?} is there already",
            R::key(id)
        );
        self.write(R::key(id), Some(row), true, &End::Unknown);
    }

    /// Removes a row, if there is one.
    pub fn delete<R: Row>(&mut self, id: R::Id<'_>) {
        self.write::<R>(R::key(id), None, false, &End::Unknown);
    }

    /// Removes or overwrites a directory entry. Its old version records the cause.
    pub fn end_entry(&mut self, id: (InodeId, &Name), new: Option<&DirentRow>, end: &End) {
        self.write(DirentRow::key(id), new, false, end);
    }

    /// Records the removal of an inode's last name in the inode's version, if no snapshot has that
    /// name, which has the stamp `since`. The newest one may have the inode under an earlier name.
    pub fn note_end(
        &mut self,
        attr: &Attr,
        (directory, since): (InodeId, u32),
        end: &End,
    ) -> Result<(), Damage> {
        let key = Key::Inode(attr.inode);
        if let Some(newest) = self
            .era()?
            .newest
            .filter(|newest| since > *newest && attr.links == 0)
            && let Fate::Saved { since, until, row } = last_saved(self, key, newest)?
        {
            let cause = match self.has::<TrashRow>(())? {
                true => end.encode_in(directory),
                false if *end == End::Renamed => return Ok(()),
                false => end.encode(),
            };
            let (ended, cause, row) = (self.now, &cause[..], &row[..]);
            self.put_version(
                key,
                until,
                Version {
                    since,
                    ended,
                    cause,
                    row,
                },
            )?;
        }
        Ok(())
    }

    /// The first snapshot that contains a present row.
    pub fn since<R: Row>(&self, id: R::Id<'_>) -> Result<u32, Damage> {
        let value = self.value(&R::key(id).bytes())?;
        Ok(value.map_or(0, |value| unstamped(value).0))
    }

    /// Writes a row into the present and into all snapshots from `since` on, and saves no version.
    /// Only changes that leave every file's content as it is may use this (H4).
    pub fn rewrite<R: Row>(&mut self, id: R::Id<'_>, row: &R, since: u32) {
        let value = stamped(since, &row::encode(row, Vec::new()));
        self.apply(R::key(id), Slot::Put(value));
    }

    /// Like [`Txn::rewrite`], for removing a row.
    pub fn erase<R: Row>(&mut self, id: R::Id<'_>) {
        self.apply(R::key(id), Slot::Gone);
    }

    /// Stores an old version of the row with the key `of`, and an extent's reverse row (H3).
    pub fn put_version(
        &mut self,
        of: Key<'_>,
        until: u32,
        version: Version<'_>,
    ) -> Result<(), Damage> {
        let key = of.bytes();
        if let Some(id) = extent_id(of) {
            let row: ExtentRow = row::decode(&key, version.row)?;
            self.put(id.reverse(row, Some(until)), &UseRow { len: row.len });
            self.turn_over(row);
        }
        self.index_version(of, until, version)?;
        self.apply(
            Key::Version { of: &key, until },
            Slot::Put(version.encode()),
        );
        Ok(())
    }

    /// Stores the ending of an old version, and an entry's link.
    pub fn index_version(
        &mut self,
        key: Key<'_>,
        until: u32,
        version: Version<'_>,
    ) -> Result<(), Damage> {
        if self.is_indexed()? {
            let (of, since) = (&*key.bytes(), version.since);
            self.put(EndingId { of, since, until }, &EndingRow);
            if let Key::Dirent { parent, name } = key {
                let entry: DirentRow = row::decode(of, version.row)?;
                let name = Name::new(name).ok();
                self.put(entry.link(parent, Some(until)), &LinkRow { name });
            }
        }
        Ok(())
    }

    /// Deletes an old version, and the rows that lead to it (H3, H10). Returns the row of an extent.
    pub fn delete_version(
        &mut self,
        key: Key<'_>,
        until: u32,
    ) -> Result<Option<ExtentRow>, Damage> {
        let (of, is_indexed, mut extent) = (&*key.bytes(), self.is_indexed()?, None);
        if let Some(value) = self.value(&Key::Version { of, until }.bytes())? {
            let Version { since, row, .. } = Version::decode(of, value)?;
            if let Some(id) = extent_id(key) {
                let row = *extent.insert(row::decode(of, row)?);
                self.delete::<UseRow>(id.reverse(row, Some(until)));
                self.turn_over(row);
            } else if is_indexed && let Key::Dirent { parent, .. } = key {
                let entry: DirentRow = row::decode(of, row)?;
                self.delete::<LinkRow>(entry.link(parent, Some(until)));
            }
            if is_indexed && Class::of(of) != Class::Compared {
                self.delete::<EndingRow>(EndingId { of, since, until });
            }
        }
        self.apply(Key::Version { of, until }, Slot::Gone);
        if let Key::Inode(inode) = key {
            self.expire_rules(inode)?;
        }
        Ok(extent)
    }

    /// Deletes the quota rule, the former policy and the volume of a directory that neither the present nor a snapshot has.
    pub fn expire_rules(&mut self, inode: InodeId) -> Result<(), Damage> {
        let (has_rule, had_policy, is_volume) = (
            self.has::<QuotaRuleRow>(inode)?,
            self.has::<FormerPolicyRow>(inode)?,
            self.has::<VolumeRow>(inode)?,
        );
        if (has_rule || had_policy || is_volume)
            && self.row::<InodeRow>(inode)?.is_none_or(|row| row.is_gone())
            && !self.any(Key::Inode(inode).bytes().own_versions().prefix())?
        {
            has_rule.then(|| self.delete::<QuotaRuleRow>(inode));
            had_policy.then(|| self.delete::<FormerPolicyRow>(inode));
            is_volume.then(|| self.delete::<VolumeRow>(inode));
        }
        Ok(())
    }

    /// Replaces the state of the index.
    pub fn set_index(&mut self, index: &IndexRow) {
        self.is_indexed = Some(true);
        self.put((), index);
    }

    /// The time since the last snapshot.
    pub fn era(&mut self) -> Result<EraRow, Damage> {
        let era = match self.era {
            Some(era) => era,
            None => self.row(())?.unwrap_or_default(),
        };
        Ok(*self.era.insert(era))
    }

    /// Replaces the era.
    pub fn set_era(&mut self, era: EraRow) {
        self.era = Some(era);
        self.put((), &era);
    }

    /// Rolls back every change.
    pub fn forget(&mut self) {
        self.changes = Overlay::default();
        (self.era, self.trashed) = (None, None);
        (self.is_indexed, self.turnover) = (None, (0, 0));
    }

    fn write<R: Row>(&mut self, key: Key<'_>, row: Option<&R>, is_new: bool, end: &End) {
        let mut encoded = std::mem::take(&mut self.scratch);
        encoded.clear();
        if let Some(row) = row {
            encoded = row::encode(row, encoded);
        }
        let new = row.map(|_| &encoded[..]);
        let since = self.retire(key, new, is_new, end).unwrap_or_else(|damage| {
            self.failure.get_or_insert(damage);
            0
        });
        let slot = match new {
            Some(new) if is_new => Slot::New(stamped(since, new)),
            Some(new) => Slot::Put(stamped(since, new)),
            None => Slot::Gone,
        };
        self.apply(key, slot);
        self.scratch = encoded;
    }

    /// Saves the present row if a snapshot needs it. Returns the stamp of the `new` one.
    fn retire(
        &mut self,
        key: Key<'_>,
        new: Option<&[u8]>,
        is_new: bool,
        end: &End,
    ) -> Result<u32, Damage> {
        if key.versioned_inode().is_none() {
            return Ok(0);
        }
        if let Key::Dirent { parent, .. } = key
            && self.is_indexed()?
        {
            self.relink(parent, &key.bytes(), new, is_new)?;
        }
        let era = self.era()?;
        if let Some(newest) = era.newest.filter(|_| !is_new) {
            let fate = match fate(self, key, new, (newest, era.next))? {
                // An editor has replaced the snapshot's file. The user still removes that name.
                Fate::Dropped if matches!(end, End::Removed(_)) => last_saved(self, key, newest)?,
                fate => fate,
            };
            match fate {
                Fate::Stays { since } => return Ok(since),
                Fate::Dropped => {}
                Fate::Withdrawn { since } => self.note_withdrawal(key, since, era.next)?,
                Fate::Saved { since, until, row } => {
                    if until < era.next {
                        self.note_withdrawal(key, since, era.next)?;
                    }
                    let version = Version {
                        since,
                        ended: self.now,
                        cause: &end.encode(),
                        row: &row,
                    };
                    self.put_version(key, until, version)?;
                }
            }
        }
        if era.is_unchanged {
            let is_unchanged = false;
            self.set_era(EraRow {
                is_unchanged,
                ..era
            });
        }
        Ok(era.next)
    }

    fn is_indexed(&mut self) -> Result<bool, Damage> {
        let known = self.is_indexed.map_or_else(|| self.has::<IndexRow>(()), Ok);
        Ok(*self.is_indexed.insert(known?))
    }

    /// Replaces the link of the entry at `key`.
    fn relink(
        &mut self,
        parent: InodeId,
        key: &[u8],
        new: Option<&[u8]>,
        is_new: bool,
    ) -> Result<(), Damage> {
        let link =
            |value: &[u8]| row::decode(key, value).map(|row: DirentRow| row.link(parent, None));
        if !is_new && let Some(old) = self.value(key)? {
            self.apply(Key::Link(link(old)?), Slot::Gone);
        }
        if let Some(new) = new {
            let row = row::encode(&LinkRow { name: None }, Vec::with_capacity(2));
            self.apply(Key::Link(link(new)?), Slot::New(row.into()));
        }
        Ok(())
    }

    /// Records the change of an inode that leaves some snapshots without a version.
    fn note_withdrawal(&mut self, key: Key<'_>, since: u32, until: u32) -> Result<(), Damage> {
        if matches!(key, Key::Inode(_)) && self.is_indexed()? {
            let of = &key.bytes();
            self.put(EndingId { of, since, until }, &EndingRow);
        }
        Ok(())
    }

    fn turn_over(&mut self, extent: ExtentRow) {
        self.turnover.0 += 1;
        self.turnover.1 += u64::from(extent.len);
    }

    fn apply(&mut self, key: Key<'_>, slot: Slot) {
        if key == TrashRow::key(()) || key == SnapshotsRow::key(()) {
            self.trashed = None;
        }
        self.changes.apply(ShortKey::of(&key.bytes()), slot);
    }

    /// The changes, to be applied.
    pub(super) fn into_changes(mut self) -> Result<Overlay, Damage> {
        if self.turnover.0 > 0
            && let Some(mut index) = self.row::<IndexRow>(())?
        {
            index.turnover.0 = index.turnover.0.wrapping_add(self.turnover.0);
            index.turnover.1 = index.turnover.1.wrapping_add(self.turnover.1);
            self.put((), &index);
        }
        let (changed, scanned) = (self.changed(), self.scanned.get());
        assert!(
            !*IS_CHECKED
                || changed <= CHANGED_MAX && scanned <= SCANNED_MAX
                || self.is_bounded() != Ok(true),
            "a command has changed {changed} rows and scanned {scanned}: divide it into steps (N14)"
        );
        self.failure.map_or(Ok(self.changes), Err)
    }
}

fn extent_id(key: Key<'_>) -> Option<ExtentId> {
    match key {
        Key::Extent {
            inode,
            generation,
            offset,
        } => Some(ExtentId {
            inode,
            generation,
            offset,
        }),
        _ => None,
    }
}

impl Read for Txn<'_> {
    fn value(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage> {
        if let Some(slot) = self.changes.get(key) {
            return Ok(slot.value());
        }
        let (short, mut recent) = (ShortKey::of(key), self.recent.borrow_mut());
        if let Some((_, value)) = recent.iter().find(|(known, _)| *known == short) {
            return Ok(*value);
        }
        let value = self.below.value(key)?;
        recent.truncate(RECENT_READS - 1);
        recent.push_front((short, value));
        Ok(value)
    }

    fn visit(
        &self,
        range: &KeyRange,
        direction: Direction,
        each: &mut Each<'_>,
    ) -> Result<(), Damage> {
        let mut layers = vec![&self.changes];
        layers.extend(self.below.layers());
        let each = &mut |key: &[u8], value: &[u8]| {
            self.scanned.set(self.scanned.get() + 1);
            each(key, value)
        };
        merge::visit(&layers, self.below.base()?, range, direction, each)
    }
}
