//! Guards the services of the `dfs` command: administration, trust and joining.

use super::{
    Guard,
    link::{Call, Guarded},
};
use crate::{
    access::{
        calls::{JoinService, TrustService},
        confine,
    },
    service::AdminService,
    trust::capability,
    volumes,
};
use dfs_host::admin_calls;
use dfs_proto::{
    error::FsError,
    id::InodeId,
    service::{
        Admin, AdminRequest, AdminResponse, Clearance, Join, JoinRequest, JoinResponse, Trust,
        TrustRequest, TrustResponse,
    },
};
use dfs_trust::Role;
use std::time::Duration;
use tarpc::{ServerError, context::Context, server::Serve};

/// The longest absence that a machine may announce without an administrator.
const OWN_LEAVE_MAX: Duration = Duration::from_secs(3600);

impl Guard {
    /// Whether the request is within a client's right to manage its subtree.
    fn manages(&self, request: &AdminRequest) -> bool {
        let rights = self.access.rights();
        let is_within = match request {
            AdminRequest::SetQuota { directory, .. }
            | AdminRequest::SetPolicy { directory, .. } => {
                confine::is_strictly_below(&self.leader, rights, *directory)
            }
            AdminRequest::TakeSnapshot {} => true,
            _ => false,
        };
        is_within
            && !rights.read_only
            && self
                .identity(Role::Client)
                .is_some_and(|client| self.leader.machines().managing.contains(&client))
    }

    fn clearance(&self, sees_all: bool, is_confined: bool) -> Clearance {
        match (is_confined, sees_all) {
            (false, true) => Clearance::Administrator,
            (false, false) if self.identity(Role::Client).is_some() => Clearance::Client,
            _ => Clearance::Anyone,
        }
    }

    /// Lets a minion announce only a short absence of its own machine, and ask only for its own losses.
    fn limit_minion(&self, request: &AdminRequest) -> Result<(), FsError> {
        let Some(identity) = self.identity(Role::Minion).filter(|_| self.is_certified()) else {
            return Ok(());
        };
        let is_foreign = |minion: &_| self.leader.trust.owners.of_minion(*minion) != Some(identity);
        let (machine, leave) = match request {
            AdminRequest::Leave { machine, leave } => (machine, leave),
            AdminRequest::LastCopies { minions, leave }
                if *leave || minions.iter().any(is_foreign) =>
            {
                let why = "this machine learns only of its own losses; run the command on a master's machine";
                return Err(FsError::Denied(why.to_owned()));
            }
            _ => return Ok(()),
        };
        let is_own = crate::machines::find(&self.leader, machine)
            .is_ok_and(|found| found.identities.contains(&identity));
        match is_own && leave.time() <= OWN_LEAVE_MAX {
            true => Ok(()),
            false => Err(FsError::Denied("this machine may mark only itself, for at most 1 h; run the command on a master's machine".to_owned())),
        }
    }
}

impl Serve for Guarded<AdminService> {
    type Req = AdminRequest;
    type Resp = AdminResponse;

    async fn serve(
        self,
        context: Context,
        mut request: Self::Req,
    ) -> Result<Self::Resp, ServerError> {
        let Guarded { guard, service } = self;
        let manages = guard.manages(&request);
        if !manages
            && let Err(error) = guard
                .permit(&request)
                .and_then(|()| guard.limit_minion(&request))
        {
            return Ok(request.refuse(error));
        }
        // A caller on the socket may do everything, unless it names an identity with another root.
        // The past is read and changed only within the rights of the named identity.
        let is_past = admin_calls::row(&mut request).asker.is_some();
        let rights = (!manages).then(|| guard.access.rights());
        let rights =
            rights.filter(|rights| guard.is_certified() || is_past || rights.below.is_some());
        // A limited client's path is resolved during its admission, so the wait comes first.
        if let AdminRequest::Find { path } = &request {
            let root = rights.and_then(|rights| rights.below);
            let (sessions, root) = (&guard.leader.sessions, root.unwrap_or(InodeId::ROOT));
            if let Err(error) = sessions.drain_path(root, path).await {
                return Ok(request.refuse(error));
            }
        }
        let confined =
            match confine::admit_admin(&guard.leader, rights.unwrap_or_default(), &mut request) {
                Ok(confined) => confined,
                Err(error) => return Ok(request.refuse(error)),
            };
        if let Err(error) = volumes::admit_undo(&guard.leader, &guard.access, &request) {
            return Ok(request.refuse(error));
        }
        let inspected = match request {
            AdminRequest::Inspect { minion } => Some(minion),
            _ => None,
        };
        let administrator = guard.identity(Role::Admin).or(guard.identity(Role::Master));
        let sees_all = !guard.is_certified() || administrator.is_some();
        admin_calls::narrow(&mut request, guard.clearance(sees_all, confined.is_some()));
        let audited = admin_calls::row(&mut request).audit;
        let mut reply = service.serve().serve(context, request).await?;
        if let Some((action, detail)) = audited.filter(|_| admin_calls::took_effect(&reply))
            && let Err(error) = guard
                .leader
                .trust
                .record(guard.access.actor(), action, detail)
                .await
        {
            tracing::warn!(action, "the audit entry was not written: {error}");
        }
        if let (Some(minion), AdminResponse::Inspect(Ok(signed))) = (inspected, &mut reply) {
            *signed = capability::inspection(&guard.leader.trust, &guard.access, minion);
        }
        if let Some(confined) = confined {
            confined.translate(&mut reply);
        }
        if let AdminResponse::Holders(Ok(holders)) = &mut reply {
            holders.is_read_only = guard.access.rights().read_only;
        }
        if !sees_all {
            admin_calls::reduce_to_health(&mut reply);
        }
        Ok(reply)
    }
}

impl Serve for Guarded<TrustService> {
    type Req = TrustRequest;
    type Resp = TrustResponse;

    async fn serve(self, context: Context, request: Self::Req) -> Result<Self::Resp, ServerError> {
        match self.guard.permit(&request) {
            Ok(()) => self.service.serve().serve(context, request).await,
            Err(error) => Ok(request.refuse(error)),
        }
    }
}

impl Serve for Guarded<JoinService> {
    type Req = JoinRequest;
    type Resp = JoinResponse;

    async fn serve(self, context: Context, request: Self::Req) -> Result<Self::Resp, ServerError> {
        match self.guard.permit(&request) {
            Ok(()) => self.service.serve().serve(context, request).await,
            Err(error) => Ok(request.refuse(error)),
        }
    }
}
