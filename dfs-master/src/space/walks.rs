//! Serves `dfs du`. A task runs each walk on other threads, one step ahead of its caller.
//!
//! A walk advances only while its caller asks. It is not logged, so a new leader begins it again.

use crate::sessions::Sessions;
use dfs_host::task;
use dfs_meta::usage::Walk;
use dfs_proto::{
    error::FsError,
    service::{Asker, UsagePart, UsageRequest},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    time::{sleep, timeout},
};

/// The most walks at a time. Further callers wait.
const WALKS_MAX: usize = 16;
/// The most walks of one user.
const USER_WALKS_MAX: usize = 4;
/// The files in the batches of all walks.
const BATCHED_MAX: usize = 2_000_000;
/// The longest wait of one call.
const HANG: Duration = Duration::from_secs(1);
/// The pause of a caller that waits for its turn.
const TURN_POLL: Duration = Duration::from_millis(100);
/// A walk ends if its caller fetches no part for this long.
const ABANDONED: Duration = Duration::from_secs(30);

type Part = Result<UsagePart, FsError>;
type Parts = Arc<tokio::sync::Mutex<Receiver<Part>>>;
type Caller = (Asker, UsageRequest);

/// A leader's running walks; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Walks(Arc<Mutex<Vec<(Caller, Parts)>>>);

impl Walks {
    /// Returns the next part of a walk, which is empty if the walk is slow or has to wait.
    pub(crate) async fn next(&self, sessions: &Arc<Sessions>, caller: Caller) -> Part {
        let Some(parts) = self.join(sessions, caller) else {
            sleep(TURN_POLL).await;
            return Ok(UsagePart::default());
        };
        let part = timeout(HANG, async { parts.lock().await.recv().await }).await;
        part.ok().flatten().unwrap_or(Ok(UsagePart::default()))
    }

    /// Finds the caller's walk, or starts it if there is room.
    fn join(&self, sessions: &Arc<Sessions>, caller: Caller) -> Option<Parts> {
        let mut all = self.0.lock();
        if let Some((_, parts)) = all.iter().find(|(known, _)| *known == caller) {
            return Some(Arc::clone(parts));
        }
        let user = |(asker, _): &Caller| (asker.root, asker.user.uid);
        let own = all.iter().filter(|(known, _)| user(known) == user(&caller));
        if all.len() >= WALKS_MAX || own.count() >= USER_WALKS_MAX {
            return None;
        }
        let (sender, parts) = channel(1);
        let parts = Parts::new(parts.into());
        all.push((caller.clone(), Arc::clone(&parts)));
        let (walks, sessions) = (self.clone(), Arc::clone(sessions));
        task::spawn(
            sessions
                .term
                .ended
                .clone()
                .run_until_cancelled_owned(async move {
                    if let Err(error) = walks.run(&sessions, caller.clone(), &sender).await {
                        deliver(&sender, Err(error)).await;
                    }
                    walks.0.lock().retain(|(known, _)| *known != caller);
                }),
        );
        Some(parts)
    }

    async fn run(
        &self,
        sessions: &Sessions,
        (asker, request): Caller,
        sender: &Sender<Part>,
    ) -> Result<(), FsError> {
        let top = request.directory;
        let lacks_changes = !sessions.drain_tree(move |_| top).await?.is_empty();
        let mut walk = sessions
            .scan(move |reader| Walk::begin(reader, asker, request))
            .await?;
        loop {
            let batch = BATCHED_MAX / self.0.lock().len();
            let part;
            (part, walk) = sessions
                .scan(move |reader| Ok((walk.step(reader, batch)?, walk)))
                .await?;
            let is_last = part.is_last;
            if !deliver(
                sender,
                Ok(UsagePart {
                    lacks_changes,
                    ..part
                }),
            )
            .await
                || is_last
            {
                return Ok(());
            }
        }
    }
}

/// Waits until a call has taken the part. Returns `false` if the caller has left.
async fn deliver(sender: &Sender<Part>, part: Part) -> bool {
    let taken = async { sender.send(part).await.is_ok() && sender.reserve().await.is_ok() };
    timeout(ABANDONED, taken).await.unwrap_or(false)
}
