//! Finishes the requests whose callers have left, because they were killed or have reached `op-timeout`.
//!
//! Such a request begins no change. If the master may have its change already, later changes wait for
//! the outcome. The kernel has seen only an error, so its caches are invalidated afterwards.

use crate::metrics::{Request, Verb};
use dfs_client::{Call, Dfs};
use std::sync::OnceLock;
use tokio::sync::watch;

/// The unfinished changes of departed callers.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    in_doubt: watch::Sender<usize>,
    dfs: OnceLock<Dfs>,
}

/// The part of a request that matters after its caller has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The request only reads, and can be cancelled.
    None,
    /// The request must run to its end, but needs no order.
    Unordered,
    /// The request changes a file or a name, or opens a file for that.
    Ordered,
}

fn effect(verb: Verb) -> Effect {
    use Verb::{Flush, Fsync, Fsyncdir, Getattr, Getlk, Getxattr, Listxattr, Lock, Lookup};
    use Verb::{LookupById, Lseek, Read, Readdir, Readdirplus, Readlink, Statfs, Unlock};
    match verb {
        Getattr | Listxattr | Lseek | Read | Readdir | Readdirplus | Readlink | Statfs => {
            Effect::None
        }
        Flush | Fsync | Fsyncdir | Getlk | Getxattr | Lock | Lookup | LookupById | Unlock => {
            Effect::Unordered
        }
        _ => Effect::Ordered,
    }
}

impl Departures {
    /// Names the client whose cache holder is the kernel.
    pub(crate) fn attach(&self, dfs: Dfs) {
        self.dfs.get_or_init(|| dfs);
    }

    /// Whether a request must wait for [`Departures::settled`].
    pub(crate) fn delays(&self, verb: Verb) -> bool {
        effect(verb) == Effect::Ordered && *self.in_doubt.borrow() > 0
    }

    /// Returns when no change of a departed caller can still apply.
    pub(crate) async fn settled(&self) {
        // This holds the sender, so the wait cannot fail.
        let _ = self.in_doubt.subscribe().wait_for(|n| *n == 0).await;
    }

    /// Withdraws a call, sends its error with `refuse`, and runs `work` to its end if necessary.
    /// `refuse` returns a guard, which is dropped once the call can change nothing.
    pub(crate) async fn finish<G>(
        &self,
        (request, call): (Request, &Call),
        refuse: impl FnOnce() -> G,
        work: impl Future,
    ) {
        let is_in_doubt = !call.withdraw();
        self.in_doubt
            .send_modify(|n| *n += usize::from(is_in_doubt));
        let busy = Some(refuse()).filter(|_| is_in_doubt);
        let effect = effect(request.verb);
        if effect == Effect::None {
            return;
        }
        let dfs = self.dfs.get().filter(|_| effect == Effect::Ordered);
        if let Some(dfs) = dfs {
            // A synced write may have been accepted already.
            dfs.forget_unanswered(request.inode, false).await;
        }
        work.await;
        self.in_doubt
            .send_modify(|n| *n -= usize::from(is_in_doubt));
        if let Some(dfs) = dfs.filter(|_| is_in_doubt) {
            dfs.forget_unanswered(request.inode, true).await;
        }
        drop(busy);
    }
}
