//! Holds back each reply until a majority has confirmed that its master still leads (M1).

use crate::leader::Leader;
use dfs_proto::service::{MasterRequest, MasterResponse};
use std::sync::Arc;
use tarpc::{ServerError, context::Context, server::Serve};
use tokio::time::Instant;

/// The proof of the leadership that a reply needs.
pub(crate) enum Proof<Reply> {
    /// A heartbeat after the reply, unless the function exempts the reply.
    AfterReply(fn(&Reply) -> bool),
    /// Any message to the followers after the request's arrival.
    AfterRequest,
}

/// A service of one leadership.
pub(crate) struct Confirmed<S: Serve> {
    pub(crate) leader: Arc<Leader>,
    pub(crate) service: S,
    pub(crate) proof: fn(&Leader, &S::Req) -> Proof<S::Resp>,
}

/// The proof for a client's call.
pub(crate) fn of_client(leader: &Leader, request: &MasterRequest) -> Proof<MasterResponse> {
    use {MasterRequest as Call, MasterResponse as To};
    match request {
        // A renewal counts from the sending of its request.
        Call::Events { .. } | Call::BriefEvents { .. } => Proof::AfterRequest,
        Call::Lookup { session, .. }
        | Call::Getattr { session, .. }
        | Call::View { session, .. }
        | Call::Readdir { session, .. }
        | Call::Readlink { session, .. }
        | Call::Getxattr { session, .. }
        | Call::Listxattr { session, .. }
        | Call::Survey { session, .. }
        | Call::Preview { session, .. }
        | Call::Past { session, .. }
            if leader.sessions.table.lock().checks_replies(*session) =>
        {
            Proof::AfterReply(|reply| {
                matches!(
                    reply,
                    To::Lookup(Ok(_))
                        | To::Getattr(Ok(_))
                        | To::View(Ok(_))
                        | To::Readdir(Ok(_))
                        | To::Readlink(Ok(_))
                        | To::Getxattr(Ok(_))
                        | To::Listxattr(Ok(_))
                        | To::Survey(Ok(_))
                        | To::Preview(Ok(_))
                        | To::Past(Ok(_))
                )
            })
        }
        // The reply is a hint, and the log decides the lock.
        Call::AwaitLock { .. } => Proof::AfterReply(|reply| matches!(reply, To::AwaitLock(Ok(_)))),
        // Their commit is the proof.
        _ => Proof::AfterReply(|reply| {
            matches!(
                reply,
                To::Change(Ok(_))
                    | To::Create(Ok(_))
                    | To::RenameAndOpen(Ok(_))
                    | To::Batch(Ok(_))
                    | To::Acquire(Ok(_))
                    | To::Hold(Ok(_))
            )
        }),
    }
}

impl<S: Serve + Clone> Clone for Confirmed<S> {
    fn clone(&self) -> Self {
        Confirmed {
            leader: Arc::clone(&self.leader),
            service: self.service.clone(),
            proof: self.proof,
        }
    }
}

impl<S: Serve> Serve for Confirmed<S> {
    type Req = S::Req;
    type Resp = S::Resp;

    async fn serve(self, context: Context, request: S::Req) -> Result<S::Resp, ServerError> {
        let (proof, arrived) = ((self.proof)(&self.leader, &request), Instant::now());
        let reply = self.service.serve(context, request).await?;
        let is_proven = match proof {
            Proof::AfterReply(is_exempt) => is_exempt(&reply),
            Proof::AfterRequest => self.leader.term.is_confirmed_since(arrived),
        };
        if self.leader.term.needs_confirmation() && !is_proven {
            Box::pin(self.leader.term.confirm()).await;
        }
        Ok(reply)
    }
}
