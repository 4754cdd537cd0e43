//! Repeats a request that a quota has refused, once the master knows of this client's removals.
//!
//! A removal may be deferred, and its inode counts in the quota until the close, which is lazy. A program that has
//! just made room must not notice either.

use super::Master;
use crate::error::Error;
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::timeout,
};

/// The requests that share one round of closes.
const WAITING_MAX: usize = 256;

/// The requests that wait for the closes. A task sends those, because a cancelled close would leave its files closing.
pub(crate) struct Removals {
    asking: mpsc::Sender<oneshot::Sender<()>>,
    asked: Mutex<mpsc::Receiver<oneshot::Sender<()>>>,
}

impl Removals {
    pub(super) fn new() -> Removals {
        let (asking, asked) = mpsc::channel(WAITING_MAX);
        let asked = Mutex::new(asked);
        Removals { asking, asked }
    }

    /// Waits for requests. They continue when the result is dropped.
    pub(crate) async fn awaited(&self) -> Vec<oneshot::Sender<()>> {
        let (mut asked, mut waiting) = (self.asked.lock().await, Vec::new());
        asked.recv_many(&mut waiting, WAITING_MAX).await;
        waiting
    }
}

impl Master {
    /// Runs `attempt`, which must have no effect if a quota refuses it.
    pub(crate) async fn after_removals<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut is_repeated = false;
        loop {
            match attempt().await {
                Err(error) if error.is_quota() && !is_repeated => is_repeated = true,
                outcome => return outcome,
            }
            let closed = async {
                let (asking, closed) = oneshot::channel();
                let _ = self.removals.asking.send(asking).await;
                closed.await
            };
            let (what, after) = ("earlier removals", self.settings.operation_timeout);
            let closed = timeout(after, self.stopped.run_until_cancelled(closed)).await;
            closed.map_err(|_| self.timed_out(what, after, "see `dfs status`"))?;
        }
    }
}
