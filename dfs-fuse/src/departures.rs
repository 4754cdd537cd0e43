//! Finishes the requests whose callers have left, because they were killed or have reached `op-timeout`.
//!
//! Such a request begins no change. If the master may have its change already, later changes and lookups
//! wait for the outcome. The kernel has seen only an error, so its caches are invalidated.

use crate::metrics::{Request, Verb};
use crate::top;
use dfs_client::{Call, Dfs};
use futures::future::{BoxFuture, OptionFuture, join3};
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

    /// That client.
    pub(crate) fn client(&self) -> Option<&Dfs> {
        self.dfs.get()
    }

    /// Whether a request must wait for [`Departures::settled`].
    pub(crate) fn delays(&self, Request { verb, inode }: Request) -> bool {
        let depends = match verb {
            Verb::Lookup | Verb::Readdir | Verb::Readdirplus => true,
            Verb::Getattr => inode != top::get(),
            _ => effect(verb) == Effect::Ordered,
        };
        depends && *self.in_doubt.borrow() > 0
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
        refuse: Box<dyn FnOnce() -> G + Send + '_>,
        work: BoxFuture<'_, ()>,
    ) {
        let is_in_doubt = !call.withdraw();
        self.in_doubt
            .send_modify(|n| *n += usize::from(is_in_doubt));
        let effect = effect(request.verb);
        let dfs = self.dfs.get().filter(|_| effect == Effect::Ordered);
        let forget =
            || OptionFuture::from(dfs.map(|dfs| dfs.forget_unanswered(request.inode, is_in_doubt)));
        // In this order, the client's caches are void before the caller returns.
        let refused = async { Some(refuse()).filter(|_| is_in_doubt) };
        let finished = async {
            if effect != Effect::None {
                work.await;
            }
            self.in_doubt
                .send_modify(|n| *n -= usize::from(is_in_doubt));
            if is_in_doubt {
                forget().await;
            }
        };
        join3(forget(), refused, finished).await;
    }
}
