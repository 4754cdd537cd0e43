//! Reads and changes the stored state of routine administration, which several features consult.

use super::{Leadership, MACHINES_LEVEL, UPKEEP_LEVEL};
use dfs_meta::{
    command::{Act, MachinesChange},
    tables::{
        level::{self, Level},
        rows::{BoundedRow, MachinesRow, UpkeepRow},
        txn::Rows,
    },
};
use dfs_proto::error::FsError;
use std::collections::BTreeSet;

impl Leadership {
    /// The row. A damaged one reads as empty, so that it prevents no repair.
    pub(crate) fn machines(&self) -> MachinesRow {
        self.reader
            .view_tables()
            .row(())
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// The names of the machines that are away.
    pub(crate) fn away(&self) -> BTreeSet<String> {
        let (all, now) = (self.machines().away.into_iter(), self.host.clock.wall());
        all.filter(|(_, absence)| absence.until > now)
            .map(|(name, _)| name)
            .collect()
    }

    /// The row, with the same tolerance.
    pub(crate) fn upkeep(&self) -> UpkeepRow {
        let row = self.reader.view_tables().row(());
        row.ok().flatten().unwrap_or_default()
    }

    fn have_all_shown(&self, level: u32) -> bool {
        let (group, peers) = (&self.host.group, self.host.group.peers.all());
        let is_able = |id: &u32| {
            *id == group.peers.member
                || peers
                    .get(id)
                    .is_some_and(|peer| peer.state.format_level >= level)
        };
        group.membership().members.keys().all(is_able)
    }

    /// Fails unless a row of this level `exists`, or each member has shown the level.
    pub(crate) fn require_all(&self, exists: bool, level: u32) -> Result<(), FsError> {
        let why = "a master is silent or runs an earlier release; upgrade all masters first";
        (exists || self.have_all_shown(level))
            .then_some(())
            .ok_or_else(|| FsError::Invalid(why.to_owned()))
    }

    /// Makes commands bounded once each member has shown that it can apply them (N14). Returns whether they are.
    pub(crate) async fn bound_commands(&self) -> Result<bool, FsError> {
        if self.reader.view_tables().has::<BoundedRow>(())? {
            return Ok(true);
        }
        match self.have_all_shown(super::level::SIZE_LEVEL) {
            true => self.act(Act::Bound).await.map(|_| true),
            false => Ok(false),
        }
    }

    /// Enables the rules of this build's level, unless the `needed` ones apply. Fails until each member has
    /// shown that level (M10).
    pub(crate) async fn log_level(&self, needed: Level) -> Result<(), FsError> {
        if level::has(&self.reader.view_tables(), needed)? {
            return Ok(());
        }
        self.require_all(false, Level::LATEST.0)?;
        self.act(Act::Level(Level::LATEST)).await.map(drop)
    }

    /// Logs the levels that all members have shown.
    pub(crate) async fn raise_level(&self) -> Result<(), FsError> {
        match self.bound_commands().await? && self.have_all_shown(Level::LATEST.0) {
            true => self.log_level(Level::LATEST).await,
            false => Ok(()),
        }
    }

    /// Whether [`UpkeepRow`] can be changed.
    pub(crate) fn has_upkeep(&self) -> Result<bool, FsError> {
        let exists = self.reader.view_tables().has::<UpkeepRow>(())?;
        Ok(exists || self.have_all_shown(UPKEEP_LEVEL))
    }

    /// Logs a change. The first of a row waits until each member has shown that it can apply it (M10).
    pub(crate) async fn change_machines(&self, change: MachinesChange) -> Result<(), FsError> {
        let tables = || self.reader.view_tables();
        match change {
            MachinesChange::Mount(..) | MachinesChange::Notified(_) => {
                self.require_all(tables().has::<UpkeepRow>(())?, UPKEEP_LEVEL)?;
            }
            _ => self.require_all(tables().has::<MachinesRow>(())?, MACHINES_LEVEL)?,
        }
        self.act(Act::Machines(change)).await.map(drop)
    }
}
