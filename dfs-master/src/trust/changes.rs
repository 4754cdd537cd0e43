//! Logs the changes of trust: audited acts, the end of plain TCP, and the owners of sessions.

use super::state::TrustState;
use crate::leader_base::unexpected;
use dfs_meta::command::{Act, Outcome, TrustChange};
use dfs_proto::{error::FsError, id::SessionId, service::Actor};
use dfs_trust::IdentityId;

impl TrustState {
    /// Logs an audited change and applies it to the open links. Not cancellation-safe.
    pub async fn change_trust(&self, actor: Actor, change: TrustChange) -> Result<(), FsError> {
        let proposal = self.proposer.submit(Act::Trust(actor, change)).await?;
        // There is no deadline, because a change that applies late must still reach the links.
        let entry = match proposal.outcome().await?.1 {
            Outcome::Audited(entry) => entry,
            Outcome::Refused(error) => return Err(error),
            other => return Err(unexpected(&other)),
        };
        let json = serde_json::json!({
            "number": entry.number,
            "actor": entry.actor.to_string(),
            "action": entry.action,
            "detail": entry.detail,
        });
        tracing::info!("audit {json}");
        self.refresh()
    }

    /// Adds an entry to the audit log. Only a secured file system has one.
    pub async fn record(&self, actor: Actor, action: &str, detail: String) -> Result<(), FsError> {
        if !self.is_secured() {
            return Ok(());
        }
        let action = action.to_owned();
        self.change_trust(actor, TrustChange::Record { action, detail })
            .await
    }

    /// Ends plain TCP once all known machines have changed to TLS.
    pub async fn close_when_joined(&self) -> Result<(), FsError> {
        match self.all_have_joined() && (!self.has_plain_links() || self.all_use_identities()?) {
            true => self.change_trust(Actor::Master, TrustChange::Close).await,
            false => Ok(()),
        }
    }

    /// Whether each live session and minion is linked under an identity. Any remaining plain link
    /// is then idle: a pool replaces a link only at its next use.
    fn all_use_identities(&self) -> Result<bool, FsError> {
        let sessions = self.reader.sessions(SessionId(0), usize::MAX)?;
        let live = sessions
            .iter()
            .filter(|(_, row)| !row.ended && !row.dormant);
        let minions = self.reader.minions()?;
        let mut owners = live
            .map(|(_, row)| row.owner)
            .chain(minions.iter().map(|(_, row)| row.owner));
        Ok(owners.all(|owner| owner.is_some_and(|owner| self.links(owner) > 0)))
    }

    /// Gives a session to an identity.
    pub async fn own_session(&self, session: SessionId, owner: IdentityId) -> Result<(), FsError> {
        let proposal = self
            .proposer
            .submit(Act::OwnSession(session, owner))
            .await?;
        // The act is now certain to apply, even if the caller is cancelled.
        self.owners.set_session(session, owner);
        proposal.outcome().await.map(drop)
    }
}
