//! Routes the kernel's interrupts to the requests that wait for a lock.

use fuser::RequestId;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio_util::sync::CancellationToken;

/// The requests that a signal can interrupt. Clones share the table.
#[derive(Debug, Clone, Default)]
pub(super) struct Interrupts(Arc<Mutex<HashMap<RequestId, CancellationToken>>>);

/// Keeps a request registered until it is dropped.
#[derive(Debug)]
pub(super) struct Interruptible {
    all: Interrupts,
    request: RequestId,
    token: CancellationToken,
}

impl Interrupts {
    /// Registers a request. Call this before its handler returns: fuser then repeats an early interrupt.
    pub(super) fn register(&self, request: RequestId) -> Interruptible {
        let (all, token) = (self.clone(), CancellationToken::new());
        self.0.lock().insert(request, token.clone());
        Interruptible {
            all,
            request,
            token,
        }
    }

    /// Interrupts a registered request. Any other request runs to its end.
    pub(super) fn interrupt(&self, request: RequestId) {
        if let Some(token) = self.0.lock().get(&request) {
            token.cancel();
        }
    }
}

impl Interruptible {
    /// Returns when the caller has received a signal.
    pub(super) async fn interrupted(&self) {
        self.token.cancelled().await;
    }
}

impl Drop for Interruptible {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.request);
    }
}
