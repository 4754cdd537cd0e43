//! Fetches the layouts and bytes with which `state/merges` merges mapped pages, and sends the result.

use super::{
    load::fetch_all,
    state::{
        ALL, File, State,
        merges::{Difference, Doubt, Fetched},
    },
};
use crate::{
    error::Error,
    link::ask,
    read::{Plan, Span, Unread, gather},
};
use bytes::Bytes;
use dfs_host::task;
use dfs_proto::{extent::FileRange, id::BlockId};
use futures::{
    StreamExt,
    future::{OptionFuture, join, join_all},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

/// The conflicts of one commit after which the client claims the write lease.
const CONFLICTS_MAX: u32 = 2;

/// The most ranges that a merge fetches at once.
const FETCHES_MAX: usize = 32;

/// The pause after a failed fetch, and the attempts if every replica lacks the data.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const ATTEMPTS_MAX: u32 = 3;
/// The attempts to fetch an origin. The master no longer says where its replicas are, so no wait is sure to end.
const ORIGIN_ATTEMPTS_MAX: u32 = 150;

/// The setbacks of one commit.
#[derive(Default)]
pub(super) struct Conflicts {
    pub(super) count: u32,
    /// The data version of the last conflict, and the failed fetches since.
    version: u64,
    failures: u32,
    claim: Option<JoinHandle<()>>,
}

impl File {
    /// Records whether an open leaves the pages of earlier handles in the kernel.
    pub(crate) fn note_open(&self, keeps_pages: bool) {
        let mut state = self.state.lock();
        if keeps_pages {
            state.origins.lacks_layout |= !state.origins.has_pages;
            state.origins.has_pages = true;
        } else if state.handles == 1 {
            state.origins.clear();
        }
    }

    /// Fetches the extents under a page in the background, before another client replaces them.
    pub(super) fn confirm_soon(self: &Arc<Self>, state: &State, range: FileRange) {
        if state.doubts_layout(range, self.core.now()) && !self.is_late(state) {
            let file = self.clone();
            // The commit repeats a failed request.
            task::spawn_on(&self.core.runtime, async move {
                _ = file.refresh_for(range).await
            });
        }
    }

    /// Completes the layout of the kernel's pages, and invalidates outdated ones that no recall has.
    pub(super) fn review_origins(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let (era, locates) = (state.origins.era, state.lacks_layout());
        let drops = state.origins.has_outdated() && !state.pages.is_invalidating();
        if state.origins.is_dropping || state.handles == 0 || !locates && !drops {
            return;
        }
        (state.origins.lacks_layout, state.origins.is_dropping) = (false, drops);
        let (file, stopped) = (self.clone(), self.core.master.stopped.clone());
        let work = stopped.run_until_cancelled_owned(async move {
            if locates && let Err(error) = file.refresh_for(ALL).await {
                tracing::debug!(inode = %file.inode, "no layout for cached pages: {error}");
            }
            if drops {
                file.core
                    .cache_holder
                    .forget_pages(file.inode, ALL)
                    .count()
                    .await;
                let mut state = file.state.lock();
                state.origins.clear_before(era);
                state.origins.is_dropping = false;
                file.note_base(&mut state);
            }
        });
        self.core.runtime.spawn(work);
    }

    /// Waits until no buffered page of `range` lacks the bytes that another client has committed.
    pub(super) async fn await_merge(
        self: &Arc<Self>,
        range: FileRange,
        until: Instant,
    ) -> Result<(), Error> {
        let is_merged = |file: &File| !file.state.lock().buffer.is_outdated_in(range);
        if !is_merged(self) {
            self.kick();
        }
        self.wait_until(is_merged, until, "the merge of mapped pages")
            .await
    }

    /// Refreshes the file, with the layout under the pages of its first batch.
    pub(super) async fn view_batches(&self) -> Result<(), Error> {
        let pages = self.state.lock().first_pages();
        self.view(pages).await
    }

    async fn view(&self, range: FileRange) -> Result<(), Error> {
        self.refresh_for(range).await.map(drop)
    }

    /// Takes one step towards a commit that builds on the master's version. The caller holds the lane.
    pub(super) async fn catch_up(
        self: &Arc<Self>,
        conflicts: &mut Conflicts,
        until: Instant,
    ) -> Result<(), Error> {
        let doubt = self.state.lock().doubt(self.core.now());
        let number = match doubt {
            None => return self.view_batches().await,
            Some(Doubt::Layout(range)) => return self.view(range).await,
            Some(Doubt::Outdated(number)) => number,
        };
        self.note_conflict(conflicts);
        let (era, differences) = {
            let mut state = self.state.lock();
            state.buffer.join_outdated();
            (state.origins.era, state.differences())
        };
        let differences = match differences {
            Ok(differences) => differences,
            Err(unknown) => return self.view(unknown).await,
        };
        match self
            .fetch_differences(&differences, conflicts.failures)
            .await
        {
            Ok(fetched) => {
                if self.merge((number, era), &fetched) {
                    // Sync: an fsync that waits for the lane has already collected its blocks.
                    self.send_batch(number, true).await;
                }
            }
            Err((block, unread)) if unread.for_good && conflicts.failures >= ATTEMPTS_MAX => {
                let error = Error::NoReplica {
                    block,
                    why: unread.why,
                };
                tracing::warn!(inode = %self.inode, "written bytes are lost: {error}");
                self.record_dropped(&mut self.state.lock().errors, &error);
                self.drop_batch(number);
            }
            Err(_) if Instant::now() >= until => {
                return Err(self.gave_up("the bytes under a mapped page"));
            }
            Err(_) => {
                conflicts.failures += 1;
                sleep(RETRY_INTERVAL).await;
                // Blocks move, and capabilities expire.
                let start = differences.first().map_or(0, |one| one.new.range.start);
                let end = differences.last().map_or(0, |one| one.new.range.end);
                self.view(FileRange { start, end }).await?;
            }
        }
        Ok(())
    }

    /// Counts a conflict. Each commit recalls the pages of other clients, whose commits come first, so
    /// a busy mapping there would win for ever. The write lease keeps those clients out until this one has
    /// committed. Nothing waits for the claim, because a recall may wait for the commit.
    fn note_conflict(self: &Arc<Self>, conflicts: &mut Conflicts) {
        let version = self.state.lock().committed.attr.data_version;
        if std::mem::replace(&mut conflicts.version, version) == version {
            return;
        }
        (conflicts.count, conflicts.failures) = (conflicts.count + 1, 0);
        if conflicts.count >= CONFLICTS_MAX
            && conflicts.claim.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let (file, inode) = (self.clone(), self.inode);
            conflicts.claim = Some(task::spawn_on(&self.core.runtime, async move {
                let reply = ask!(file.core.master, "the write lease", claim(inode)).await;
                if let Ok(Some(number)) = reply.map(|reply| reply.writes) {
                    // The lease admits no write, but its recall must not wait for its arrival.
                    file.state
                        .lock()
                        .lease
                        .grant(number, file.core.now(), false);
                    file.progress.notify_waiters();
                }
            }));
        }
    }

    async fn fetch_differences(
        &self,
        differences: &[Difference],
        failures: u32,
    ) -> Result<Vec<Fetched>, (BlockId, Unread)> {
        // Many small ranges cost less as whole fetch units, which they share.
        let (mut fetched, in_units) =
            (Vec::new(), differences.len() > FETCHES_MAX && failures == 0);
        for some in differences.chunks(FETCHES_MAX) {
            let both = some.iter().map(|Difference { old, new }| {
                let old = OptionFuture::from(old.clone().map(|old| self.fetch_span(old, in_units)));
                join(old, self.fetch_span(new.clone(), in_units))
            });
            for (one, (old, new)) in some.iter().zip(join_all(Vec::from_iter(both)).await) {
                let old = match old {
                    Some(Err((_, unread))) if unread.for_good && failures >= ATTEMPTS_MAX => None,
                    Some(Err(_)) if failures >= ORIGIN_ATTEMPTS_MAX => None,
                    old => old.transpose()?,
                };
                fetched.push((one.new.range.start, old, new?));
            }
        }
        Ok(fetched)
    }

    async fn fetch_span(&self, span: Span, in_units: bool) -> Result<Bytes, (BlockId, Unread)> {
        let plan = Plan { spans: vec![span] };
        fetch_all(&self.core.fetcher, &plan, in_units)
            .await
            .map(gather)
    }

    /// Merges the other clients' bytes into a batch. Returns whether the batch needs new extents.
    fn merge(&self, batch: (u64, u64), fetched: &[Fetched]) -> bool {
        let mut state = self.state.lock();
        let Some(merged) = state.merge(batch, fetched) else {
            return false;
        };
        if let Some(lost) = merged.lost {
            tracing::warn!(inode = %self.inode, "stores to a mapping are lost: another mount has changed the file, and the content that the mapping showed is gone");
            self.record_dropped(&mut state.errors, &lost.into());
        }
        self.record_base(&mut state);
        drop(state);
        self.progress.notify_waiters();
        if merged.is_changed {
            // The kernel's pages lack the merged bytes.
            self.core.attrs.doubt_pages(self.inode);
            self.core.cache_holder.forget_content(self.inode);
        }
        merged.resends
    }
}
