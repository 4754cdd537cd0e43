//! Guards the minions' service: a minion speaks only for its own number (T3), has few requests in
//! flight, and stops the master only with a receipt (T11).

use super::{
    link::{Guard, Guarded},
    table::Call,
};
use crate::{
    machines::links,
    service::ControlService,
    standby::{Proof, stream},
    trust::capability,
};
use dfs_host::task;
use dfs_proto::{
    error::FsError,
    service::{Control, ControlRequest, ControlResponse},
};
use dfs_trust::{IdentityId, Role};
use std::{io, sync::Arc};
use tarpc::{ServerError, context::Context, server::Serve};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum requests in flight of one identity, on all its links. A minion needs two.
const REQUESTS_MAX: usize = 64;

impl Serve for Guarded<ControlService> {
    type Req = ControlRequest;
    type Resp = ControlResponse;

    async fn serve(self, context: Context, request: Self::Req) -> Result<Self::Resp, ServerError> {
        if let Err(error) = self.guard.permit(&request) {
            return Ok(request.refuse(error));
        }
        let Some(identity) = self.guard.identity(Role::Minion) else {
            return self.service.serve().serve(context, request).await;
        };
        let admitted = self.guard.check_sender(identity, &request);
        let slot = match admitted.and_then(|()| self.guard.take_slot(identity)) {
            Ok(slot) => slot,
            Err(error) => return Ok(request.refuse(error)),
        };
        // A cancellation must neither free the slot early nor leave a new number without an owner.
        let serving = task::spawn(async move {
            let _slot = slot;
            self.serve_as(identity, context, request).await
        });
        let served = serving.await;
        served.map_err(|error| ServerError::new(io::ErrorKind::Interrupted, error.to_string()))?
    }
}

impl Guarded<ControlService> {
    async fn serve_as(
        self,
        identity: IdentityId,
        context: Context,
        mut request: ControlRequest,
    ) -> Result<ControlResponse, ServerError> {
        let Guarded { guard, service } = self;
        let _registering = match request {
            ControlRequest::Register {
                ref mut registration,
                accept_new_disks,
            } => {
                let reached = links::admit(&guard.leader, identity, registration, service.from);
                if let Err(error) = reached.await {
                    return Ok(ControlResponse::Register(Err(error)));
                }
                let registering = guard.shared.registering.lock().await;
                match guard.number_for(identity, registration, accept_new_disks) {
                    Ok(minion) => registration.minion = minion,
                    Err(error) => return Ok(ControlResponse::Register(Err(error))),
                }
                Some(registering)
            }
            ControlRequest::Keep { keep } if guard.is_certified() => {
                let reply = match stream::keep(&guard.leader.standby, keep, Proof::Receipt).await {
                    Err(FsError::Denied(why)) => Err(guard.deny(why)),
                    reply => reply,
                };
                return Ok(ControlResponse::Keep(reply));
            }
            _ => None,
        };
        let heartbeat = match &request {
            ControlRequest::Heartbeat { heartbeat } => {
                Some((heartbeat.minion, heartbeat.revocations))
            }
            _ => None,
        };
        let mut reply = service.serve().serve(context, request).await?;
        capability::equip(&guard.leader.trust, identity, heartbeat, &mut reply);
        if let ControlResponse::Register(Ok(registered)) = &reply
            && let Err(error) = guard
                .leader
                .minions
                .own_minion(registered.minion, identity)
                .await
        {
            return Ok(ControlResponse::Register(Err(error)));
        }
        Ok(reply)
    }
}

impl Guard {
    /// A foreign number appears to be unknown, which makes a minion register under its new identity.
    fn check_sender(&self, identity: IdentityId, request: &ControlRequest) -> Result<(), FsError> {
        let minion = match request {
            ControlRequest::Register { .. } => return Ok(()),
            ControlRequest::Heartbeat { heartbeat } => heartbeat.minion,
            ControlRequest::Report { report } => report.minion,
            ControlRequest::Keep { keep } => keep.minion,
            ControlRequest::Describe { description } => description.minion,
            ControlRequest::Observe { observation } => observation.minion,
            ControlRequest::Stripe { minion, .. }
            | ControlRequest::StripeNews { minion, .. }
            | ControlRequest::Scrubbed { minion, .. }
            | ControlRequest::BlockSources { minion, .. } => *minion,
        };
        let is_own = self.leader.trust.owners.of_minion(minion) == Some(identity);
        is_own.then_some(()).ok_or(FsError::UnknownMinion(minion))
    }

    fn take_slot(&self, identity: IdentityId) -> Result<OwnedSemaphorePermit, FsError> {
        let mut all = self.shared.slots.lock();
        let new = || Arc::new(Semaphore::new(REQUESTS_MAX));
        let slot = Arc::clone(all.entry(identity).or_insert_with(new)).try_acquire_owned();
        slot.map_err(|_| FsError::TooManyOutstanding)
    }
}
