//! Reads and changes the stored state of routine administration, which several features consult.

use super::Leadership;
use dfs_meta::{
    command::{Act, MachinesChange},
    tables::{
        rows::{MachinesRow, UpkeepRow},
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

    /// Logs a change.
    pub(crate) async fn change_machines(&self, change: MachinesChange) -> Result<(), FsError> {
        self.act(Act::Machines(change)).await.map(drop)
    }
}
