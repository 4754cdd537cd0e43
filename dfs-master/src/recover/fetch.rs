//! Downloads a standby copy from a minion, and compares a rebuilt log with the copies of all other minions
//! (N12).

use super::fault::RecoverError;
use crate::{
    leader_base::LogPositions,
    raft::{Copied, place_segment},
    standby::{Testimony, lineage_of},
};
use dfs_host::{
    disk::{Disk, DiskFile},
    progress::{Progress, Unit},
};
use dfs_meta::{
    apply::{Machine, Settings, Storage},
    reader::Reader,
};
use dfs_proto::{
    error::{BlockError, FsError},
    id::FilesystemId,
    log::{Kept, StandbyCopy, StandbyFile, record::SEGMENT_HEADER_BYTES},
    service::MinionClient,
    wire::{Address, Client, DialError, Greeting, Keyring, ServiceKind, dial_as, within},
};
use futures::future::{join_all, try_join_all};
use std::time::Duration;
use tarpc::client::RpcError;

/// The timeout of each call.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A standby copy that a minion offers.
pub struct Offer {
    /// The minion's address.
    pub at: String,
    /// The description of the copy.
    pub standby: StandbyCopy,
    client: MinionClient,
}

impl Offer {
    /// Queries a minion for its standby copy.
    pub async fn ask(address: &Address, keyring: &Keyring) -> Result<Offer, RecoverError> {
        let at = address.to_string();
        let greeting = Greeting {
            service: ServiceKind::Minion,
            filesystem: None,
        };
        let silent = |why: String| RecoverError::Silent {
            at: at.clone(),
            why,
        };
        let dialed = dial_as(keyring, address, &greeting, TIMEOUT).await;
        let dialed = dialed.map_err(|error| match error {
            DialError::NoIdentity { .. } => RecoverError::Secured(at.clone()),
            error => silent(error.to_string()),
        })?;
        let client = MinionClient::over(dialed.link);
        let there = client.standby(within(TIMEOUT)).await;
        let there = answered(there).map_err(silent)?;
        match there {
            None => Err(RecoverError::Nothing { at }),
            Some(StandbyCopy {
                damage: Some(what), ..
            }) => Err(RecoverError::Damaged { at, what }),
            Some(standby) if standby.kept.snapshot == 0 => Err(RecoverError::Nothing { at }),
            Some(standby) => Ok(Offer {
                at,
                standby,
                client,
            }),
        }
    }

    /// The key that ranks offers: the later epoch wins, then the longer log.
    pub fn reach(&self) -> (u64, u64) {
        (self.standby.kept.epoch, self.standby.kept.index)
    }

    fn damaged(&self, what: String) -> RecoverError {
        RecoverError::Damaged {
            at: self.at.clone(),
            what,
        }
    }

    async fn read(&self, file: StandbyFile, offset: u64) -> Result<bytes::Bytes, RecoverError> {
        let part = self.client.read_standby(within(TIMEOUT), file, offset);
        let part = answered(part.await).map_err(|why| RecoverError::Silent {
            at: self.at.clone(),
            why,
        })?;
        Ok(part.0)
    }

    /// Downloads a file from `offset` to its end, and returns its length.
    async fn copy(
        &self,
        from: StandbyFile,
        to: &dyn DiskFile,
        mut offset: u64,
        progress: &Progress,
    ) -> Result<u64, RecoverError> {
        loop {
            let part = self.read(from, offset).await?;
            if part.is_empty() {
                return Ok(offset);
            }
            to.write_at(&[&part], offset)?;
            offset += part.len() as u64;
            progress.more(part.len() as u64);
        }
    }

    /// Streams the snapshot into empty tables.
    pub(super) async fn tables(&self, storage: &Storage) -> Result<Machine, RecoverError> {
        let (expected, mut came) = (self.standby.kept.snapshot_bytes, 0);
        let name = format!("keepsake/snapshot-{:016x}", self.standby.kept.snapshot);
        let damaged = |damage| RecoverError::tables(&self.at, &name, damage);
        let progress = Progress::begin("fetching the snapshot", Unit::Bytes, Some(expected));
        let mut machine = Machine::open(storage, Settings::default()).map_err(damaged)?;
        let mut rows = machine.rewriter().receive().map_err(damaged)?;
        loop {
            let part = self.read(StandbyFile::Snapshot, came).await?;
            if part.is_empty() {
                break;
            }
            rows.extend(&part).map_err(damaged)?;
            came += part.len() as u64;
            progress.at(came);
        }
        if came != expected {
            return Err(self.damaged(format!("{name} has {came} bytes instead of {expected}")));
        }
        machine.adopt(rows).map_err(damaged)?;
        Ok(machine)
    }

    /// Copies the log segments to `disk`. Returns `None` if the snapshot covers all their entries.
    pub(super) async fn segments(&self, disk: &dyn Disk) -> Result<Option<Copied>, RecoverError> {
        let kept = &self.standby.kept;
        if kept.index <= kept.snapshot {
            return Ok(None);
        }
        let progress = Progress::begin("fetching the log", Unit::Bytes, None);
        for sequence in kept.oldest..=kept.end.segment {
            let from = StandbyFile::Segment(sequence);
            let first = self.read(from, 0).await?;
            let placed = place_segment(disk, sequence, &first)?;
            let name = format!("keepsake/{sequence:08x}.seg");
            let file = placed
                .ok_or_else(|| self.damaged(format!("{name} at byte 0: its header is damaged")))?;
            progress.more(first.len() as u64);
            let came = self
                .copy(from, &*file, first.len() as u64, &progress)
                .await?;
            let expected = match sequence == kept.end.segment {
                true => kept.end.offset,
                false => SEGMENT_HEADER_BYTES,
            };
            if came < u64::from(expected) {
                return Err(self.damaged(format!("{name} at byte {came}: the file is truncated")));
            }
        }
        Ok(Some(Copied {
            oldest: kept.oldest,
            end: kept.end,
        }))
    }
}

fn answered<T>(answer: Result<Result<T, BlockError>, RpcError>) -> Result<T, String> {
    match answer {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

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
