//! Dispatches the calls of the trust and join services.

use super::{
    external, join,
    revoke::{self, Terms},
    rights,
};
use crate::{
    leader::Leader,
    machines::reach,
    trust::{Access, init, renewal},
};
use dfs_host::task;
use dfs_meta::{
    command::MachinesChange,
    identity::{self, TrustChange},
};
use dfs_proto::{
    error::FsError,
    service::{
        AUDIT_ENTRIES_PER_ANSWER_MAX, Actor, Admitted, Application, AuditEntry, IdentityStatus,
        Invite, Join, Links, Renewal, RenewalStep, Revocation, Rights, Security, Trust,
    },
    wire::Listener,
};
use dfs_trust::{Certificates, Holding, IdentityId, Issuer, JoinSecret, Principal, Role, Secret};
use std::{sync::Arc, time::Duration};
use tarpc::context::Context;
use tokio::sync::mpsc;

/// The trust service of one link.
#[derive(Clone)]
pub struct TrustService {
    /// The leader's state.
    pub leader: Arc<Leader>,
    /// The caller.
    pub access: Access,
    /// Hands the listeners that `init` binds to the daemon.
    pub opened: mpsc::Sender<Listener>,
}

/// Finishes a change even if its caller disconnects, so that memory follows the tables.
async fn to_the_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, FsError>> + Send + 'static,
) -> Result<T, FsError> {
    let ended = task::spawn(change).await;
    ended.map_err(|error| FsError::Unavailable(error.to_string()))?
}

impl TrustService {
    async fn cut_off(
        self,
        identities: Vec<IdentityId>,
        terms: Terms,
    ) -> Result<Revocation, FsError> {
        to_the_end(async move {
            revoke::revoke(&self.leader, self.access.actor(), &identities, terms).await
        })
        .await
    }

    async fn change(self, change: TrustChange) -> Result<(), FsError> {
        to_the_end(async move {
            self.leader
                .trust
                .change_trust(self.access.actor(), change)
                .await
        })
        .await
    }
}

impl Trust for TrustService {
    async fn init(
        self,
        _: Context,
        machine: String,
        listen: Vec<String>,
    ) -> Result<Security, FsError> {
        to_the_end(async move {
            let machine = join::machine_name(&machine)?;
            init::init(
                &self.leader.trust,
                self.access.actor(),
                machine,
                &listen,
                &self.opened,
            )
            .await
        })
        .await
    }

    async fn close(self, _: Context) -> Result<Security, FsError> {
        self.leader.trust.require_authority()?;
        if !self.leader.trust.is_closed() {
            self.clone().change(TrustChange::Close).await?;
        }
        Ok(self.leader.trust.security())
    }

    async fn invite(self, _: Context, invite: Invite) -> Result<Secret<String>, FsError> {
        rights::invite(&self.leader, &self.access, invite, None).await
    }

    async fn links(self, _: Context) -> Result<Links, FsError> {
        Ok(reach::links_of(
            &self.leader,
            self.access.principal().map(|caller| caller.id),
        )
        .await)
    }

    async fn identities(self, _: Context) -> Result<Vec<IdentityStatus>, FsError> {
        rights::list(&self.leader).await
    }

    async fn set_rights(
        self,
        _: Context,
        identity: IdentityId,
        rights: Rights,
    ) -> Result<(), FsError> {
        let actor = self.access.actor();
        to_the_end(async move { rights::set(&self.leader, actor, identity, rights).await }).await
    }

    async fn revoke(
        self,
        _: Context,
        identities: Vec<IdentityId>,
        lose_blocks: bool,
    ) -> Result<Revocation, FsError> {
        self.cut_off(
            identities,
            Terms {
                lose_blocks,
                is_suspected: true,
            },
        )
        .await
    }

    async fn retire(
        self,
        _: Context,
        identities: Vec<IdentityId>,
        lose_blocks: bool,
    ) -> Result<Revocation, FsError> {
        self.leader.sessions.drain_owned(&identities).await?;
        self.cut_off(
            identities,
            Terms {
                lose_blocks,
                is_suspected: false,
            },
        )
        .await
    }

    async fn invite_many(
        self,
        _: Context,
        invite: Invite,
        machines: u32,
        lifetime: Duration,
    ) -> Result<Secret<String>, FsError> {
        rights::invite(
            &self.leader,
            &self.access,
            invite,
            Some((machines, lifetime)),
        )
        .await
    }

    async fn let_manage(self, _: Context, client: IdentityId) -> Result<(), FsError> {
        let trust = &self.leader.trust;
        if trust
            .identity(client)
            .is_none_or(|row| row.rights.below.is_none())
        {
            return Err(FsError::Invalid(format!(
                "identity {client} has no subtree to manage"
            )));
        }
        if !trust.machines().managing.contains(&client) {
            trust
                .record(
                    self.access.actor(),
                    "rights",
                    format!("client {client} manages its subtree"),
                )
                .await?;
            trust
                .change_machines(MachinesChange::Managing(client))
                .await?;
        }
        Ok(())
    }

    async fn cancel_invites(self, _: Context) -> Result<(), FsError> {
        let trust = &self.leader.trust;
        let _changing = trust.changing.lock().await;
        *trust.tokens.lock() = Default::default();
        trust.change_machines(MachinesChange::VoidTokens).await?;
        trust
            .record(
                self.access.actor(),
                "invite",
                "all tokens are void".to_owned(),
            )
            .await
    }

    async fn confirm(self, _: Context, identities: Vec<IdentityId>) -> Result<(), FsError> {
        self.change(TrustChange::Confirm(identities)).await
    }

    async fn audit(self, _: Context, after: u64, limit: u32) -> Result<Vec<AuditEntry>, FsError> {
        let limit = limit.min(AUDIT_ENTRIES_PER_ANSWER_MAX) as usize;
        Ok(identity::audit_page(
            &self.leader.reader.view_tables(),
            after,
            limit,
        )?)
    }

    async fn renew(
        self,
        _: Context,
        holding: Holding,
        wait: bool,
    ) -> Result<Option<Certificates>, FsError> {
        let unnamed = || FsError::Invalid("the caller has no identity to renew".to_owned());
        let principal = self.access.principal().ok_or_else(unnamed)?;
        if renewal::report(&self.leader.trust, principal, &holding)? {
            let leader = Arc::clone(&self.leader);
            to_the_end(async move {
                renewal::advance(&leader.trust, Actor::Master, RenewalStep::Query).await
            })
            .await?;
        }
        renewal::renew(&self.leader.trust, principal, &holding, wait).await
    }

    async fn renew_authority(self, _: Context, step: RenewalStep) -> Result<Renewal, FsError> {
        let actor = self.access.actor();
        to_the_end(async move { renewal::advance(&self.leader.trust, actor, step).await }).await
    }

    async fn export_authority(self, _: Context) -> Result<Secret<String>, FsError> {
        external::export(&self.leader, self.access.actor()).await
    }

    async fn issuer(self, _: Context) -> Result<Issuer, FsError> {
        external::issuer(&self.leader, self.access.actor()).await
    }

    async fn add_client(
        self,
        _: Context,
        name: String,
        rights: Rights,
    ) -> Result<Principal, FsError> {
        let actor = self.access.actor();
        to_the_end(async move { external::add(&self.leader, actor, &name, rights).await }).await
    }
}

/// The join service of one link.
#[derive(Clone)]
pub struct JoinService {
    /// The leader's state.
    pub leader: Arc<Leader>,
    /// The caller.
    pub access: Access,
}

impl Join for JoinService {
    async fn join(self, _: Context, application: Application) -> Result<Admitted, FsError> {
        to_the_end(async move { join::join(&self.leader, &self.access, &application).await }).await
    }

    async fn missing_roles(
        self,
        _: Context,
        secret: JoinSecret,
        machine: String,
        held: Vec<IdentityId>,
    ) -> Result<Vec<Role>, FsError> {
        join::missing_roles(&self.leader, &secret, &machine, &held)
    }
}
