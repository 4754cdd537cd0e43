//! Remembers a whole survey, so that large tables need no other until they have changed enough.

use super::survey::{Held, Survey};
use crate::{
    snapshots::{index, pins},
    tables::{damage::Damage, rows::EraRow, txn::Rows},
};
use dfs_proto::id::InodeId;
use std::collections::BTreeSet;

/// A survey is outdated once the changes amount to its rows or bytes, divided by this.
const OUTDATED_DIVISOR: u64 = 16;
/// The most remembered files that a partial survey measures.
const CANDIDATES_MAX: usize = 1024;

/// The state of the tables at the start of a survey.
#[derive(Clone, Debug)]
pub struct Basis {
    era: u32,
    turnover: (u64, u64),
    named: Vec<u32>,
}

impl Basis {
    /// Reads singleton rows. `None` without a complete index.
    pub fn of(read: &impl Rows) -> Result<Option<Basis>, Damage> {
        let era = read.row::<EraRow>(())?.unwrap_or_default().next;
        let named = pins::row(read)?.spared(true);
        Ok(index::complete(read)?.map(|index| Basis {
            era,
            turnover: index.turnover,
            named,
        }))
    }
}

/// The size and the largest files of a whole survey.
#[derive(Debug)]
pub struct Outline {
    basis: Basis,
    rows: u64,
    bytes: u64,
    /// The files that give way first, largest first.
    files: Vec<Held>,
    /// No other unchanged file that may give way is larger.
    unlisted: u64,
}

/// The files that give way first, beside an `allowance` for recent removals.
fn first_to_go(survey: &Survey, allowance: u64) -> (u64, Vec<Held>) {
    survey
        .unread
        .as_ref()
        .unwrap_or(&survey.all)
        .beyond(allowance)
}

impl Outline {
    /// Summarizes a complete survey. Recent removals of `allowance` bytes do not give way.
    pub fn of(survey: &Survey, basis: Basis, allowance: u64) -> Outline {
        let (bytes, files) = first_to_go(survey, allowance);
        let rest = bytes.saturating_sub(files.iter().map(|held| held.bytes).sum());
        Outline {
            basis,
            rows: survey.rows,
            bytes: survey.all.bytes,
            unlisted: files.last().map_or(rest, |last| last.bytes.min(rest)),
            files,
        }
    }

    /// Whether the changes since the survey are worth another.
    pub fn is_outdated(&self, now: &Basis) -> bool {
        let (rows, bytes) = self.basis.turnover;
        now.named != self.basis.named
            || now.turnover.0.wrapping_sub(rows) > self.rows / OUTDATED_DIVISOR
            || now.turnover.1.wrapping_sub(bytes) > self.bytes / OUTDATED_DIVISOR
    }

    /// The number of first files that cover one eviction, which takes up to a tenth of the bytes.
    fn candidates(&self) -> usize {
        let mut sum = 0;
        let is_needed = |held: &&Held| {
            sum += held.bytes;
            sum - held.bytes <= self.bytes / 10
        };
        self.files
            .iter()
            .take(CANDIDATES_MAX)
            .take_while(is_needed)
            .count()
    }

    /// Limits a new survey to the largest files and the changed ones.
    pub fn narrow(&self, survey: Survey) -> Survey {
        let files = self.files[..self.candidates()].iter().map(|held| held.file);
        survey.only(files.collect(), self.basis.era)
    }

    /// Takes over the sizes of such a survey. Returns the size that no file outside it exceeds.
    pub fn update(&mut self, partial: &Survey, allowance: u64) -> u64 {
        let measured = first_to_go(partial, allowance).1;
        let known: BTreeSet<InodeId> = measured.iter().map(|held| held.file).collect();
        let count = self.files.len().max(CANDIDATES_MAX);
        self.files.drain(..self.candidates());
        self.files.retain(|held| !known.contains(&held.file));
        let outside = self
            .files
            .first()
            .map_or(0, |held| held.bytes)
            .max(self.unlisted);
        self.files.extend(measured);
        self.files.sort_unstable_by(|a, b| b.cmp(a));
        self.unlisted = self
            .files
            .get(count)
            .map_or(0, |held| held.bytes)
            .max(self.unlisted);
        self.files.truncate(count);
        outside
    }
}
