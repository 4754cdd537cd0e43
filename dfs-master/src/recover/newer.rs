//! Compares a rebuilt log with the standby copies of all minions that it names (N12).

use crate::{
    leader_base::LogPositions,
    standby::{Testimony, lineage_of},
};
use dfs_meta::reader::Reader;
use dfs_proto::{error::FsError, id::FilesystemId, log::Kept, wire::Keyring};
use futures::future::{join_all, try_join_all};
use std::time::Duration;

/// Time for a minion to describe its copy. The running master checks the silent ones.
const PATIENCE: Duration = Duration::from_secs(3);
/// A copy's epoch is not believed beyond this lead, because a lie could exhaust the epochs (T11).
const LEAD_MAX: u64 = 1 << 20;
/// Minimum epochs that a recovery skips. The lost masters are assumed to have begun fewer since the copy.
pub(super) const EPOCHS_SKIPPED: u64 = 1 << 16;

/// The answers of the minions.
pub(super) struct Copies {
    /// The standby copies, each with its minion's address.
    kept: Vec<(String, Kept)>,
    /// The lineages of the groups that they have followed. A group leaves no standby copy.
    pub(super) lineages: Vec<u64>,
}

/// A standby copy with entries that the rebuilt log lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Newer {
    /// The minion's address.
    pub at: String,
    /// The copy's last entry.
    pub index: u64,
}

impl Copies {
    /// Asks the minions in the rebuilt tables.
    pub(super) async fn ask(
        reader: &Reader,
        filesystem: FilesystemId,
        keyring: &Keyring,
    ) -> Result<Copies, FsError> {
        let minions = reader.minions()?;
        let asking = minions
            .iter()
            .map(|(_, row)| Testimony::of(&row.registration, filesystem, keyring, PATIENCE));
        let lineages = minions
            .iter()
            .map(|(_, row)| lineage_of(&row.registration, filesystem, keyring, PATIENCE));
        let (said, lineages) = tokio::join!(join_all(asking), try_join_all(lineages));
        let lineages = lineages.map_err(|why| FsError::Invalid(format!("the minion at {why}")))?;
        let said = said.into_iter().flatten();
        Ok(Copies {
            kept: said.map(|one| (one.at.to_string(), one.kept)).collect(),
            lineages: lineages.into_iter().flatten().collect(),
        })
    }

    /// By how many epochs a master from an earlier attempt at recovery may be ahead of `epoch`.
    pub(super) fn lead_over(&self, epoch: u64) -> Option<u64> {
        let of_groups = self
            .lineages
            .iter()
            .map(|first| first.saturating_add(EPOCHS_SKIPPED));
        let followed = self
            .kept
            .iter()
            .map(|(_, kept)| kept.epoch)
            .chain(of_groups);
        let leads = followed.filter_map(|followed| followed.checked_sub(epoch));
        leads.filter(|lead| *lead <= LEAD_MAX).max()
    }

    /// The longest complete copy that the rebuilt log does not continue.
    pub(super) fn newest(self, reader: &Reader) -> Result<Option<Newer>, FsError> {
        let positions = LogPositions::of(reader.epochs()?);
        let omitted = self
            .kept
            .into_iter()
            .filter(|(_, kept)| kept.snapshot > 0 && !positions.continues(kept.epoch, kept.index));
        let newer = omitted.map(|(at, kept)| Newer {
            at,
            index: kept.index,
        });
        Ok(newer.max_by_key(|newer| newer.index))
    }
}
