//! Applies the leader's decisions about stripes, and the administrator's settings.

use crate::{
    blocks::{
        collect_garbage,
        shards::{self, ReplicaNews},
        space,
    },
    tables::{
        rows::{
            BlockRow, BlockState, ColdRow, DeclinedRow, InodeRow, ReplicaHealth, SpareRow,
            StripeRow, Wants, WritingRow,
        },
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    cold::{Outline, StripeId},
    error::FsError,
    id::{BlockId, InodeId, MinionId},
    service::ColdSetting,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// The most directories with a rule of their own.
const RULES_MAX: usize = 256;

/// A change of cold data. Add variants only at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ColdChange {
    /// Changes a setting.
    Set(ColdSetting),
    /// Records that the default age has begun at this time.
    Announce(Timestamp),
    /// Creates a spare stripe, before any shard is written.
    Begin(Outline),
    /// Records a shard that the tables lack (C6).
    Adopt(Outline, u8, MinionId),
    /// Makes a verified stripe current, unless the block's files now want other copies.
    Switch(StripeId, Wants),
    /// Makes a stripe current because no other form can be read.
    FallBack(StripeId),
    /// Gives up these copies of a coded block, unless its placement has changed.
    Release(BlockId, u32, Vec<MinionId>),
    /// Makes a coded block's copies its form again.
    Restore(BlockId),
    /// Decides the removal of a spare stripe.
    Drop(StripeId),
    /// Records that a stripe would save too little.
    Decline(BlockId, DeclinedRow),
}

/// Applies a change. An outdated decision changes nothing.
pub fn apply(txn: &mut Txn<'_>, now: Timestamp, change: &ColdChange) -> Result<(), FsError> {
    let mut settings = txn.row::<ColdRow>(())?.unwrap_or_default();
    match *change {
        ColdChange::Set(setting) => set(txn, now, &mut settings, setting)?,
        ColdChange::Announce(from) => drop(settings.auto_from.get_or_insert(from)),
        ColdChange::Begin(outline) => drop(begin(txn, now, outline)?),
        ColdChange::Adopt(outline, index, minion) => {
            let news = match begin(txn, now, outline)? {
                true => ReplicaNews::Copied {
                    length: outline.shard_bytes,
                },
                false => ReplicaNews::Worthless,
            };
            shards::note(txn, (outline.stripe, index), minion, news)?;
        }
        ColdChange::Switch(stripe, wants) => switch(txn, now, stripe, Some(wants))?,
        ColdChange::FallBack(stripe) => switch(txn, now, stripe, None)?,
        ColdChange::Release(block, placement, ref minions) => {
            release(txn, block, placement, minions)?
        }
        ColdChange::Restore(block) => restore(txn, now, block)?,
        ColdChange::Drop(stripe) if txn.has::<SpareRow>(stripe)? => {
            shards::drop_stripe(txn, stripe)?
        }
        ColdChange::Decline(block, declined) if txn.has::<BlockRow>(block)? => {
            txn.put(block, &declined)
        }
        ColdChange::Drop(_) | ColdChange::Decline(..) => {}
    }
    // The row also shows a later leader that all masters know these changes.
    txn.put((), &settings);
    Ok(())
}

fn set(
    txn: &Txn<'_>,
    now: Timestamp,
    settings: &mut ColdRow,
    setting: ColdSetting,
) -> Result<(), FsError> {
    let named =
        |inode: InodeId| Ok::<_, FsError>(txn.row::<InodeRow>(inode)?.filter(|row| row.links > 0));
    match setting {
        ColdSetting::After(after) => (settings.after, settings.auto_from) = (after, Some(now)),
        ColdSetting::RackLosses(losses) => settings.rack_losses = losses,
        ColdSetting::Rule(directory, None) => drop(settings.rules.remove(&directory)),
        ColdSetting::Rule(directory, Some(rule)) => {
            if !named(directory)?
                .ok_or(FsError::Stale(directory))?
                .is_directory()
            {
                return Err(FsError::NotDirectory);
            }
            for (other, rule) in std::mem::take(&mut settings.rules) {
                settings.rules.extend(named(other)?.map(|_| (other, rule)));
            }
            settings.rules.insert(directory, rule);
            if settings.rules.len() > RULES_MAX {
                let why = format!(
                    "at most {RULES_MAX} directories can have `--cold`; set it on a common parent"
                );
                return Err(FsError::Invalid(why));
            }
        }
    }
    Ok(())
}

/// Creates the stripe unless it exists. Returns whether it has this outline.
fn begin(txn: &mut Txn<'_>, now: Timestamp, outline: Outline) -> Result<bool, FsError> {
    if let Some(row) = txn.row::<StripeRow>(outline.stripe)? {
        return Ok(row.outline == outline);
    }
    let row = StripeRow {
        outline,
        shards: Vec::new(),
        placement: 1,
        since: now,
        is_verified: false,
        is_dropped: false,
    };
    txn.put(outline.stripe, &row);
    txn.put(outline.stripe, &SpareRow);
    Ok(true)
}

/// `verified_for` has the wants for which the leader has checked the holders (C1).
fn switch(
    txn: &mut Txn<'_>,
    now: Timestamp,
    id: StripeId,
    verified_for: Option<Wants>,
) -> Result<(), FsError> {
    let Some(mut stripe) = txn.row::<StripeRow>(id)?.filter(|row| !row.is_dropped) else {
        return Ok(());
    };
    let Outline {
        block,
        length,
        shape,
        ..
    } = stripe.outline;
    let Some(mut row) = txn.row::<BlockRow>(block)? else {
        return Ok(());
    };
    let fits = match row.state {
        BlockState::Sealed(sealed) | BlockState::Coded(sealed, _) => sealed == length,
        // The seal was in a lost part of the log.
        BlockState::Open => space::named_end(txn, block)? <= length,
        BlockState::Collecting => false,
    };
    let copies = stripe.copies(|_, _| true);
    let is_ready = match verified_for {
        Some(wants) => wants == row.wants && row.is_settled() && copies > shape.parity.into(),
        None => copies > 0,
    };
    if !fits || !is_ready {
        return Ok(());
    }
    make_spare(txn, now, &row)?;
    stripe.since = now;
    stripe.is_verified |= verified_for.is_some();
    txn.put(id, &stripe);
    txn.delete::<SpareRow>(id);
    for (_, health) in row
        .replicas
        .iter_mut()
        .filter(|(_, health)| *health == ReplicaHealth::Writing)
    {
        *health = ReplicaHealth::Lost;
    }
    let was_open = row.state == BlockState::Open;
    (row.state, row.synced) = (BlockState::Coded(length, id), length);
    row.placement += 1;
    txn.put(block, &row);
    txn.delete::<WritingRow>((row.session, block));
    collect_garbage::note_unused(txn, now, Vec::from_iter(was_open.then_some(block)))?;
    Ok(())
}

fn make_spare(txn: &mut Txn<'_>, now: Timestamp, row: &BlockRow) -> Result<(), FsError> {
    if let Some(id) = row.stripe()
        && let Some(stripe) = txn.row::<StripeRow>(id)?
    {
        txn.put(
            id,
            &StripeRow {
                since: now,
                ..stripe
            },
        );
        txn.put(id, &SpareRow);
    }
    Ok(())
}

fn release(
    txn: &mut Txn<'_>,
    block: BlockId,
    placement: u32,
    minions: &[MinionId],
) -> Result<(), FsError> {
    let row = txn.row::<BlockRow>(block)?;
    if let Some(mut row) = row.filter(|row| row.stripe().is_some() && row.placement == placement) {
        for (_, health) in row
            .replicas
            .iter_mut()
            .filter(|(of, _)| minions.contains(of))
        {
            *health = ReplicaHealth::Lost;
        }
        row.placement += 1;
        txn.put(block, &row);
    }
    Ok(())
}

fn restore(txn: &mut Txn<'_>, now: Timestamp, block: BlockId) -> Result<(), FsError> {
    if let Some(mut row) = txn.row::<BlockRow>(block)?.filter(|row| row.whole() > 0)
        && let BlockState::Coded(length, _) = row.state
    {
        make_spare(txn, now, &row)?;
        row.state = BlockState::Sealed(length);
        row.placement += 1;
        txn.put(block, &row);
        // Copies have other limits for dead bytes than a stripe.
        collect_garbage::note_unused(txn, now, vec![block])?;
    }
    Ok(())
}
