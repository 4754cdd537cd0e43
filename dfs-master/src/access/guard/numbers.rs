//! Decides under which minion number an identity may register (T3).
//!
//! An identity gets one new number. With several, one machine could attract all replicas of a
//! block. It may also adopt a number without a valid owner, by naming one of that minion's disks.
//! Standby minions know all disks, so a further number must also be of the identity's own machine.

use super::link::Guard;
use dfs_meta::tables::{rows::NumbersRow, txn::Rows};
use dfs_proto::{error::FsError, id::MinionId, minion::Registration};
use dfs_trust::IdentityId;
use std::collections::BTreeSet;

/// How far an unknown number may lie above the counter, as after the loss of a log's tail. A higher
/// one could exhaust the numbers.
const AHEAD_MAX: u32 = 1024;

impl Guard {
    /// Returns the number for a registration, or `None` to have one assigned.
    pub(super) fn number_for(
        &self,
        identity: IdentityId,
        new: &Registration,
        accept_new_disks: bool,
    ) -> Result<Option<MinionId>, FsError> {
        let leader = &self.leader;
        let is_foreign = new
            .filesystem
            .is_some_and(|id| id != leader.host.filesystem);
        // The service rejects another file system, and names both ids.
        if !self.is_certified() || is_foreign {
            return Ok(new.minion);
        }
        let by_disks = self.number_of_disks(new);
        let own = leader.trust.owners.minion_of(identity);
        let Some(minion) = new.minion.or(by_disks) else {
            return match own {
                Some(own) if !accept_new_disks => Err(unmounted(own)),
                _ => Ok(own),
            };
        };
        let host = leader
            .minions
            .roster
            .lock()
            .get(minion)
            .map(|it| it.registration.host.clone());
        let machine = leader.trust.identity(identity).map(|row| row.machine);
        let may_adopt = by_disks == Some(minion) && (own.is_none() || host == machine);
        let problem = match (leader.trust.owners.of_minion(minion), own) {
            (Some(owner), _) if owner == identity => return Ok(Some(minion)),
            (Some(owner), _) if leader.trust.is_valid(owner) => "another identity has that number",
            _ if may_adopt => return Ok(Some(minion)),
            (_, Some(_)) => "it already has a number, and each minion needs its own identity",
            _ if host.is_some() => "it has none of that minion's disks",
            _ if minion.0 > self.last_number()?.saturating_add(AHEAD_MAX) => {
                "that number was never assigned"
            }
            _ => return Ok(Some(minion)),
        };
        Err(self.deny(format!(
            "identity {identity} cannot register as minion {minion}: {problem}. Check --data and \
             --identity, or run `dfs join` on the machine with these disks"
        )))
    }

    /// The minion that last registered one of these disks.
    fn number_of_disks(&self, new: &Registration) -> Option<MinionId> {
        let listed: BTreeSet<_> = new.disks.iter().map(|disk| disk.disk).collect();
        let roster = self.leader.minions.roster.lock();
        let found = roster.iter().find(|(_, member)| {
            let mut known = member.registration.disks.iter();
            known.any(|disk| listed.contains(&disk.disk))
        });
        found.map(|(minion, _)| minion)
    }

    fn last_number(&self) -> Result<u32, FsError> {
        let numbers = self.leader.reader.view_tables().row::<NumbersRow>(())?;
        Ok(numbers.unwrap_or_default().minion)
    }
}

fn unmounted(minion: MinionId) -> FsError {
    FsError::Invalid(format!(
        "the data directories are empty, but this identity belongs to minion {minion}. If a disk \
         is not mounted, mount it; if it was replaced, run `sudo dfs disk add DIR`, or start \
         once with --accept-new-disks. Another \
         minion needs its own identity, from `dfs invite minion`"
    ))
}
