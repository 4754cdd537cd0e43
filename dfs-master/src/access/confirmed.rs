//! Holds back each reply until a majority has confirmed that its master still leads (M1).

use crate::raft::Term;
use std::sync::Arc;
use tarpc::{ServerError, context::Context, server::Serve};

/// A service of one leadership.
pub(crate) struct Confirmed<S: Serve> {
    pub(crate) term: Arc<Term>,
    pub(crate) service: S,
    /// Whether a reply comes from a commit, which has confirmed the leader already.
    pub(crate) is_committed: fn(&S::Resp) -> bool,
}

impl<S: Serve + Clone> Clone for Confirmed<S> {
    fn clone(&self) -> Self {
        Confirmed {
            term: Arc::clone(&self.term),
            service: self.service.clone(),
            is_committed: self.is_committed,
        }
    }
}

impl<S: Serve> Serve for Confirmed<S> {
    type Req = S::Req;
    type Resp = S::Resp;

    async fn serve(self, context: Context, request: S::Req) -> Result<S::Resp, ServerError> {
        let reply = self.service.serve(context, request).await?;
        if self.term.needs_confirmation() && !(self.is_committed)(&reply) {
            Box::pin(self.term.confirm()).await;
        }
        Ok(reply)
    }
}
