//! Reads a block together with its stripe, so that callers count copies and shards alike.

use crate::{
    blocks::uses::Use,
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        rows::{BlockRow, InodeRow, ReplicaHealth, SpareRow, StripeRow},
        txn::Rows,
    },
};
use dfs_proto::{
    cold::StripeId,
    id::{BlockId, MinionId},
    time::Timestamp,
};

/// The references that decide a block's age. Its files were written at about the same time.
const USES_MAX: usize = 16;

/// A block with its current stripe, if it has one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Form {
    /// The block.
    pub block: BlockId,
    /// Its row.
    pub row: BlockRow,
    /// Its stripe.
    pub stripe: Option<StripeRow>,
}

impl Form {
    fn of(read: &impl Rows, block: BlockId, row: BlockRow) -> Result<Form, Damage> {
        let stripe = row
            .stripe()
            .map(|id| read.row::<StripeRow>(id))
            .transpose()?
            .flatten();
        Ok(Form { block, row, stripe })
    }

    /// The id, minion and health of each replica and shard.
    pub fn files(&self) -> impl Iterator<Item = (BlockId, MinionId, ReplicaHealth)> {
        let replicas = self
            .row
            .replicas
            .iter()
            .map(|(minion, health)| (self.block, *minion, *health));
        let shards = self.stripe.iter().flat_map(|stripe| {
            let id = stripe.outline.stripe;
            stripe
                .shards
                .iter()
                .map(move |one| (id.shard(one.index), one.minion, one.health))
        });
        replicas.chain(shards)
    }

    /// The number of copies that the better form is worth, with the files that `is_good` accepts.
    pub fn copies(&self, is_good: impl Fn(BlockId, MinionId) -> bool) -> usize {
        let copies = self
            .row
            .counting()
            .filter(|(minion, _)| is_good(self.block, *minion))
            .count();
        copies.max(
            self.stripe
                .as_ref()
                .map_or(0, |stripe| stripe.copies(is_good)),
        )
    }

    /// The minions that serve the block: those with a shard, then those with a copy.
    pub fn holders(&self) -> Vec<MinionId> {
        self.row.holders(self.stripe.as_ref())
    }
}

/// One block.
pub fn form(read: &impl Rows, block: BlockId) -> Result<Option<Form>, Damage> {
    read.row(block)?
        .map(|row| Form::of(read, block, row))
        .transpose()
}

/// A page of all blocks after `after`.
pub fn forms(read: &impl Rows, after: BlockId, limit: usize) -> Result<Vec<Form>, Damage> {
    let range = KeyRange::after(all::blocks(), Key::Block(after));
    let mut page = read.page(range, limit, |key, row| match key {
        Key::Block(block) => Form {
            block,
            row,
            stripe: None,
        },
        _ => unreachable!("the range is of blocks"),
    })?;
    for form in &mut page {
        if let Some(id) = form.row.stripe() {
            form.stripe = read.row(id)?;
        }
    }
    Ok(page)
}

/// A page of all stripes, from `from` on.
pub fn stripes(read: &impl Rows, from: StripeId, limit: usize) -> Result<Vec<StripeRow>, Damage> {
    read.page(
        KeyRange::from(all::stripes(), Key::Stripe(from)),
        limit,
        |_, row| row,
    )
}

/// A page of the spare stripes after `after`.
pub fn spares(read: &impl Rows, after: StripeId, limit: usize) -> Result<Vec<StripeRow>, Damage> {
    let range = KeyRange::after(all::spares(), Key::Spare(after));
    let ids = read.page(range, limit, |key, _: SpareRow| match key {
        Key::Spare(stripe) => stripe,
        _ => unreachable!("the range is of spare stripes"),
    })?;
    ids.into_iter()
        .filter_map(|id| read.row(id).transpose())
        .collect()
}

/// When a program last changed one of the block's first files, and when one last read it before `now`.
/// `None` if no file has the block.
pub fn used_at(
    read: &impl Rows,
    block: BlockId,
    now: Timestamp,
) -> Result<Option<(Timestamp, Timestamp)>, Damage> {
    let (mut changed, mut accessed) = (None, None);
    for one in read.page(all::uses(block).prefix(), USES_MAX, Use::of)? {
        if one.until.is_some() {
            changed = changed.max(one.version(read)?.map(|version| version.ended));
        } else if let Some(row) = read.row::<InodeRow>(one.map.inode)? {
            // A program can set the modification time to any value, but neither of its bounds.
            changed = changed.max(Some(row.mtime.max(row.btime).min(row.ctime)));
            accessed = accessed.max(Some(row.atime).filter(|atime| *atime <= now));
        }
    }
    Ok(changed.map(|changed| (changed, accessed.unwrap_or(changed))))
}

/// The space that so many bytes of a block take, in bytes of new files. A coded byte takes less.
pub(crate) fn worth(stripe: Option<&StripeRow>, bytes: u64) -> u64 {
    stripe.map_or(bytes, |StripeRow { outline, .. }| {
        let copied = outline.kept_bytes() * (u64::from(outline.shape.parity) + 1);
        bytes * outline.stored_bytes() / copied.max(1)
    })
}
