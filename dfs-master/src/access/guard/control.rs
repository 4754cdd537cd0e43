//! Guards the minions' service: a minion speaks only for its own number (T3), has few requests in
//! flight, and stops the master only with a receipt (T11).
//!
//! An identity gets one new number. With several, one machine could attract all replicas of a
//! block. It may also adopt a number without a valid owner, by naming one of that minion's disks.
//! Standby minions know all disks, so a further number must also be of the identity's own machine.

use super::link::{Call, Guard, Guarded};
use crate::{
    machines::reach,
    service::ControlService,
    standby::{Proof, stream},
    trust::capability,
};
use dfs_host::task;
use dfs_meta::tables::{rows::NumbersRow, txn::Rows};
use dfs_proto::{
    error::FsError,
    id::MinionId,
    minion::Registration,
    service::{Control, ControlRequest, ControlResponse},
};
use dfs_trust::{IdentityId, Role};
use std::{collections::BTreeSet, io, sync::Arc};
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
                let reached =
                    reach::admit_joining(&guard.leader, identity, registration, service.from);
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

/// How far an unknown number may lie above the counter, as after the loss of a log's tail. A higher
/// one could exhaust the numbers.
const AHEAD_MAX: u32 = 1024;

impl Guard {
    /// Returns the number for a registration, or `None` to have one assigned.
    fn number_for(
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
