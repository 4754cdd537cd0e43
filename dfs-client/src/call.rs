//! [`Call`]: lets a caller stop waiting, without its change overtaking later ones.
//!
//! A killed `rm` must not remove the file that the next command creates. A withdrawn call therefore
//! begins no change. If the master may have its change already, the caller must hold back later ones.

use crate::error::Error;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

tokio::task_local!(static OF_TASK: Call);

/// One operation of a program. Clones share the state. One task runs the work, and withdraws it.
#[derive(Debug, Clone, Default)]
pub struct Call(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_withdrawn: AtomicBool,
    is_sent: AtomicBool,
}

impl Call {
    /// Makes `work` this call. Every poll of `work` must be inside this future.
    pub fn scope<T>(self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        OF_TASK.scope(self, work)
    }

    /// Makes later changes of the call fail. Returns `false` if one may still apply.
    pub fn withdraw(&self) -> bool {
        self.0.is_withdrawn.store(true, Ordering::Relaxed);
        !self.0.is_sent.load(Ordering::Relaxed)
    }

    /// Whether the present call must change nothing.
    pub(crate) fn is_withdrawn() -> bool {
        let is_withdrawn = |call: &Call| call.0.is_withdrawn.load(Ordering::Relaxed);
        OF_TASK.try_with(is_withdrawn).unwrap_or(false)
    }

    /// Whether the master may have a change of the present call.
    pub(crate) fn is_sent() -> bool {
        let is_sent = |call: &Call| call.0.is_sent.load(Ordering::Relaxed);
        OF_TASK.try_with(is_sent).unwrap_or(true)
    }

    /// Fails if the present call is withdrawn, and else records whether the master may have its change.
    pub(crate) fn note_sent(is_sent: bool) -> Result<(), Error> {
        if is_sent && Call::is_withdrawn() {
            return Err(Error::Interrupted);
        }
        // A caller without a scope cannot withdraw.
        let _ = OF_TASK.try_with(|call| call.0.is_sent.store(is_sent, Ordering::Relaxed));
        Ok(())
    }
}
