//! Guards the clients' service: a session belongs to the identity that opened it (T3).

use super::link::{Call, Guard, Guarded};
use crate::{
    access::{confine, counted},
    repair::losses,
    service::{MasterService, preloaded},
    trust::capability,
    volumes,
};
use dfs_host::monitor::Operation;
use dfs_proto::{
    error::FsError,
    id::SessionId,
    service::{Master, MasterRequest, MasterResponse, Rights},
    timing::EXPIRY_MARGIN,
};
use dfs_trust::{IdentityId, Role};
use std::{io, time::Duration};
use tarpc::{ServerError, context::Context, server::Serve};
use tokio::sync::MutexGuard;

/// Owns the sessions that begin without an identity on a closed file system, so that no remote
/// client adopts them. No identity has this number, because epochs begin at 1.
const LOCAL: IdentityId = IdentityId(0);

/// Maximum sessions of one identity. Their descriptions take about 600 KiB of a status.
const SESSIONS_MAX: usize = 1024;

impl Serve for Guarded<MasterService> {
    type Req = MasterRequest;
    type Resp = MasterResponse;

    async fn serve(self, context: Context, request: Self::Req) -> Result<Self::Resp, ServerError> {
        let Guarded { guard, service } = self;
        if let Err(error) = guard.permit(&request) {
            return Ok(request.refuse(error));
        }
        let call = counted::call(&request);
        let metrics = &guard.leader.host.metrics;
        let _timer = call.and_then(|(_, verb)| metrics.time(verb));
        if let Some((session, verb)) = call {
            if let Err(error) = guard.check_session(session).await {
                return Ok(request.refuse(error));
            }
            // A report of the load is no part of it.
            if !matches!(request, MasterRequest::ReportUsers { .. }) {
                metrics.calls.add(session, verb.name());
            }
        }
        let interrupted =
            |error: FsError| ServerError::new(io::ErrorKind::Interrupted, error.to_string());
        let mut request = preloaded(&guard.leader, request)
            .await
            .map_err(interrupted)?;
        let rights = guard.access.rights();
        if let (MasterRequest::SquashesRoot {}, true) = (&request, rights.squash)
            && let Some(client) = guard.identity(Role::Client)
        {
            let is_lenient =
                dfs_meta::identity::is_lenient(&guard.leader.reader.view_tables(), client);
            return Ok(MasterResponse::SquashesRoot(
                is_lenient.map(|is| !is).map_err(FsError::from),
            ));
        }
        let confined = match confine::admit_master(&guard.leader, rights, &mut request) {
            Ok(confined) => confined,
            Err(error) => return Ok(request.refuse(error)),
        };
        if let Some((session, _)) = call
            && let Err(error) = volumes::admit(&guard.leader, session, &request)
        {
            return Ok(request.refuse(error));
        }
        let _opening = match request {
            MasterRequest::OpenSession { .. } => match guard.make_room().await {
                Ok(counting) => Some((counting, guard.shared.opening.read().await)),
                Err(error) => return Ok(request.refuse(error)),
            },
            _ => None,
        };
        let mut reply = service.serve().serve(context, request).await?;
        if let Some(confined) = confined {
            confined.translate(&mut reply);
        }
        for layout in capability::layouts_in(&mut reply) {
            losses::set_awaited(&guard.leader.repair, layout);
        }
        if let Some((session, _)) = call {
            capability::sign_reply(&guard.leader.trust, &guard.access, session, &mut reply);
        }
        if let MasterResponse::OpenSession(Ok(grant)) = &reply
            && let Err(error) = guard.own_new_session(grant.session, rights).await
        {
            return Ok(MasterResponse::OpenSession(Err(error)));
        }
        Ok(reply)
    }
}

impl Guard {
    /// Makes room for one more session of the caller's identity, until the guard is dropped. At the
    /// limit, ends the longest-silent session. While all are active, the caller must retry.
    async fn make_room(&self) -> Result<Option<MutexGuard<'_, ()>>, FsError> {
        let Some(identity) = self.identity(Role::Client) else {
            return Ok(None);
        };
        let counting = self.shared.counting.lock().await;
        let (owned, now) = (
            self.leader.trust.owners.sessions_of(identity),
            self.leader.now(),
        );
        let silences: Vec<(Duration, SessionId)> = {
            let table = self.leader.sessions.table.lock();
            let silence = |session| Some((table.silence(session, now)?, session));
            owned.into_iter().filter_map(silence).collect()
        };
        if silences.len() >= SESSIONS_MAX {
            let longest = silences.into_iter().max();
            let silence_min = self.leader.timing().lease + EXPIRY_MARGIN;
            let Some((_, session)) = longest.filter(|(silence, _)| *silence >= silence_min) else {
                return Err(FsError::Unavailable(format!(
                    "identity {identity} has {SESSIONS_MAX} active sessions; end one, or join again \
                     with `--identity DIR` for a further identity"
                )));
            };
            tracing::warn!(%session, %identity, "silent session ended: its identity has too many");
            self.leader.sessions.end_session(session).await?;
        }
        Ok(Some(counting))
    }

    async fn own_new_session(&self, session: SessionId, granted: Rights) -> Result<(), FsError> {
        let local = self.leader.trust.is_closed().then_some(LOCAL);
        if let Some(owner) = self.identity(Role::Client).or(local) {
            self.leader.trust.own_session(session, owner).await?;
        }
        // A concurrent change of rights has missed this session.
        match self.access.rights() == granted {
            true => Ok(()),
            false => self.leader.sessions.end_session(session).await,
        }
    }

    /// Checks that the caller owns a session, or adopts it. A foreign session appears to have ended.
    async fn check_session(&self, session: SessionId) -> Result<(), FsError> {
        let Some(identity) = self.identity(Role::Client) else {
            return Ok(());
        };
        let is_own = || self.leader.trust.owners.of_session(session) == Some(identity);
        if !is_own() && self.may_adopt(session) {
            let _adopting = self.shared.opening.write().await;
            if !is_own() && self.may_adopt(session) {
                self.leader.trust.own_session(session, identity).await?;
            }
        }
        is_own().then_some(()).ok_or(FsError::SessionEnded(session))
    }

    /// A mount continues its session when it gets an identity. A limited client must begin anew,
    /// because the session's handles, leases and blocks may exceed its rights.
    fn may_adopt(&self, session: SessionId) -> bool {
        let is_free =
            !self.is_certified() || self.leader.trust.owners.of_session(session).is_none();
        is_free
            && self.access.rights() == Rights::default()
            && self.leader.sessions.table.lock().is_open(session)
    }
}
