//! Alternates between walking to the next batch of names and deleting that batch.

use super::{
    purge::Round,
    walk::{ALWAYS, Batch, Walk},
};
use crate::tables::{damage::Damage, txn::Rows};
use bytes::Bytes;
use dfs_proto::{id::InodeId, name::Name, service::Forgotten};
use std::{collections::BTreeSet, mem, ops::Range};

/// The work that the caller must apply before it asks for the next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Delete the versions with these keys, if there are any.
    Delete(Vec<Bytes>),
    /// Collect some garbage rows. The extents of a truncated file become versions only then.
    Trim,
    /// Nothing is left.
    Done(Forgotten),
}

/// A forget in progress.
pub struct Search {
    walk: Walk,
    batch: Batch,
    /// The inodes of this batch that `forgotten` includes.
    counted: BTreeSet<InodeId>,
    forgotten: Forgotten,
}

impl Search {
    /// Begins at `name` in each of the directories, or at the directories themselves. Each has the
    /// snapshots in which it had the path. With `owner`, other users' files keep their past.
    pub fn new(
        places: Vec<(InodeId, Range<u32>)>,
        name: Option<Name>,
        owner: Option<u32>,
    ) -> Search {
        Search {
            walk: Walk::new(places, name, owner),
            batch: Batch::default(),
            counted: BTreeSet::new(),
            forgotten: Forgotten::default(),
        }
    }

    /// Spares the files whose past one of these ascending snapshots has.
    #[must_use]
    pub fn sparing(mut self, named: Vec<u32>) -> Search {
        self.walk.named = named;
        self
    }

    /// The files that have lost versions so far.
    pub fn files(&self) -> u64 {
        self.forgotten.files
    }

    /// The files that were spared so far.
    pub fn spared(&self) -> u64 {
        self.walk.spared
    }

    /// Reads a bounded number of rows. The tables may change between two calls.
    pub fn step(&mut self, read: &impl Rows) -> Result<Step, Damage> {
        if self.batch.purges.is_empty() {
            if !self.batch.names.is_empty() {
                return Ok(Step::Delete(mem::take(&mut self.batch.names)));
            }
            if self.walk.has_ended() {
                let foreign = self.walk.foreign;
                return Ok(Step::Done(Forgotten {
                    foreign,
                    ..self.forgotten
                }));
            }
            self.batch = self.walk.advance(read)?;
            self.counted.clear();
        }
        let (mut round, mut unfinished) = (Round::default(), Vec::new());
        for mut purge in mem::take(&mut self.batch.purges) {
            // A change since the visit may have saved a version for a spared snapshot.
            if !round.is_full() && self.walk.is_named(read, purge.inode, &ALWAYS)? {
                self.walk.spared += u64::from(purge.is_counted);
                continue;
            }
            let before = round.keys.len();
            let is_finished = !round.is_full() && purge.advance(read, &mut round)?;
            if round.keys.len() > before && purge.is_counted && self.counted.insert(purge.inode) {
                self.forgotten.files += 1;
            }
            unfinished.extend((!is_finished).then_some(purge));
        }
        self.batch.purges = unfinished;
        self.forgotten.bytes += round.bytes;
        Ok(match round.keys.is_empty() && round.awaits_trim {
            true => Step::Trim,
            false => Step::Delete(round.keys.into_iter().collect()),
        })
    }
}
