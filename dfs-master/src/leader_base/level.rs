//! Format levels: a leader logs a new kind of command only when all masters can apply it (M10).
//!
//! The tables have the level of the previous release from the start of a leadership, so only the newest level has a gate.

use super::state::Leadership;
use dfs_meta::{
    command::Act,
    tables::level::{self, Level},
};
use dfs_proto::error::FsError;

impl Leadership {
    /// Logs the level of this build once each member has shown it. Returns whether its rules apply.
    pub(crate) async fn raise_level(&self) -> Result<bool, FsError> {
        if level::has(&self.reader.view_tables(), Level::LATEST)? {
            return Ok(true);
        }
        let (group, peers) = (&self.host.group, self.host.group.peers.all());
        let has_shown = |id: &u32| {
            let level = peers.get(id).map(|peer| Level(peer.state.format_level));
            *id == group.peers.member || level >= Some(Level::LATEST)
        };
        match group.membership().members.keys().all(has_shown) {
            true => self.act(Act::Level(Level::LATEST)).await.map(|_| true),
            false => Ok(false),
        }
    }

    /// Like [`Leadership::raise_level`], but fails while any master is_previous.
    pub(crate) async fn require_latest_level(&self) -> Result<(), FsError> {
        let why = "a master is silent or runs the previous release; upgrade all masters first";
        let is_raised = self.raise_level().await?.then_some(());
        is_raised.ok_or_else(|| FsError::Invalid(why.to_owned()))
    }
}
