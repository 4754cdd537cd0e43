//! The read path: plans a file range, then takes its data from memory or from minions.

use super::state::{
    Content, File, Mapping, State,
    content::{Unplanned, plan_of},
};
use crate::{
    error::Error,
    link::{Reply, Wait, ask},
    read::{
        Fetcher, LOAN_READ_BYTES_MAX, Plan, SCATTERED_MIN, Source, Span, UNIT_BYTES, Unit, Unread,
        gather, zeros,
    },
};
use bytes::Bytes;
use dfs_host::task;
use dfs_proto::{extent::FileRange, id::BlockId};
use futures::future::try_join_all;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// How long a recall waits for a read, before it passes around its pages and makes it start again.
/// The time grows with each such start, so that continuous writers do not starve a distant reader.
const AWAITED_MIN: Duration = Duration::from_millis(25);
const AWAITED_MAX: Duration = Duration::from_secs(20);

/// A fetch without a lease that takes longer is checked against a new view. This time grows too.
const UNLEASED_MIN: Duration = Duration::from_millis(100);

/// The most spans of a read that uses borrowed replicas. Each may poll the disk in turn.
const BORROWED_SPANS_MAX: usize = 4;

/// Whether the caller caches the data that it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// The cache holder caches the data until it is invalidated.
    Kept,
    /// The data is used once.
    Once,
}

/// Registers a read whose pages the cache holder has locked, until it is dropped.
struct Filling<'a> {
    file: &'a File,
    number: u64,
}

impl Drop for Filling<'_> {
    fn drop(&mut self) {
        let mut state = self.file.state.lock();
        state.pages.end_read(self.number);
        if state.pages.is_invalidating() {
            self.file.progress.notify_waiters();
        }
    }
}

impl File {
    /// The size as readers see it.
    pub(crate) fn size(&self) -> u64 {
        self.state.lock().size()
    }

    /// The bytes of `range`, if they are all in memory or borrowed; shorter at the end of the file.
    pub(crate) fn try_read(&self, range: FileRange, how: Use) -> Option<Bytes> {
        let recalls = self.state.lock().pages.recalls();
        if !self.is_current() {
            return None;
        }
        let plan = self
            .state
            .lock()
            .plan_for(how, range, &self.core.fetcher)
            .ok()?;
        let is_small = range.len() <= u64::from(LOAN_READ_BYTES_MAX);
        let may_borrow = is_small && plan.spans.len() <= BORROWED_SPANS_MAX;
        let at_hand = |span: &Span| match &span.source {
            Source::Zeros => Some(zeros(span.range.len())),
            Source::Bytes(bytes) => Some(bytes.clone()),
            Source::Stored { place, offset, .. } => {
                let (start, end) = stored(*offset, span);
                let fetcher = &self.core.fetcher;
                let borrowed = || may_borrow.then(|| fetcher.borrowed(place.block, start, end))?;
                fetcher.cached(place.block, start, end).or_else(borrowed)
            }
        };
        let parts: Option<Vec<Bytes>> = plan.spans.iter().map(at_hand).collect();
        parts
            .filter(|_| how == Use::Once || self.state.lock().admit(range, recalls))
            .map(gather)
    }

    /// Reads `range`, short at the end of the file. If `sequential`, a fetch includes the
    /// surrounding data.
    pub(crate) async fn read(
        self: &Arc<Self>,
        range: FileRange,
        how: Use,
        sequential: bool,
    ) -> Result<Bytes, Error> {
        if how == Use::Once {
            return self.read_parts(range, how, sequential).await;
        }
        let until = Instant::now() + self.core.settings.operation_timeout;
        let number = self.state.lock().pages.begin_read(range);
        let _filling = Filling { file: self, number };
        let mut awaited = AWAITED_MIN;
        loop {
            let may_begin = |file: &File| file.state.lock().may_admit(range);
            self.wait_until(may_begin, until, "a lease recall").await?;
            let recalls = {
                let pages = &mut self.state.lock().pages;
                pages.await_read(number, self.core.now() + awaited);
                pages.recalls()
            };
            let bytes = self.read_parts(range, how, sequential).await?;
            if self.end_filling(number, range, recalls) {
                return Ok(bytes);
            }
            awaited = (awaited * 4).min(AWAITED_MAX);
        }
    }

    /// Ends read `number`, unless a recall has overtaken it. Returns whether its data may be cached.
    fn end_filling(&self, number: u64, range: FileRange, recalls: u64) -> bool {
        let mut state = self.state.lock();
        if !state.admit(range, recalls) {
            state.pages.await_read(number, Duration::ZERO);
            return false;
        }
        // In the same step, because no invalidation may pass around these pages any more.
        state.pages.end_read(number);
        let is_beside_others = !state.pages.is_invalidating() && state.pages.reads().count() > 0;
        drop(state);
        if is_beside_others && !self.is_leased() {
            // Another read may block the invalidation of the whole file for a long time.
            let forgotten = self.core.cache_holder.forget_bytes(self.inode, range);
            task::spawn_on(&self.core.runtime, forgotten);
        }
        true
    }

    async fn read_parts(
        self: &Arc<Self>,
        range: FileRange,
        how: Use,
        sequential: bool,
    ) -> Result<Bytes, Error> {
        let (mut parts, mut rest) = (Vec::new(), range);
        loop {
            let (bytes, until) = self.read_some(rest, how, sequential).await?;
            let ends = (bytes.len() as u64) < until - rest.start;
            parts.push(bytes);
            rest.start = until;
            if ends || rest.is_empty() {
                break;
            }
        }
        if parts.len() > 1 && how == Use::Kept {
            // Another client may have changed the first part while the last was read.
            self.core.cache_holder.forget_content(self.inode);
        }
        Ok(gather(parts))
    }

    /// Reads the longest prefix of `range` that one consistent layout covers. Also returns the
    /// prefix's end.
    async fn read_some(
        self: &Arc<Self>,
        mut range: FileRange,
        how: Use,
        sequential: bool,
    ) -> Result<(Bytes, u64), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        let mut failed: Option<(BlockId, Unread)> = None;
        let mut wait = Duration::from_millis(10);
        let mut unleased = UNLEASED_MIN;
        loop {
            self.delivered().await?;
            let asks = !self.is_current();
            if asks {
                self.refresh_for(range).await?;
            }
            let plan = {
                let mut state = self.state.lock();
                let mut plan = state.plan_for(how, range, &self.core.fetcher);
                if let Err(Unplanned::Unknown(from)) = plan
                    && asks
                    && from > range.start
                {
                    // The range has more extents than one reply holds, and the file may change
                    // before the next.
                    range.end = from;
                    plan = state.plan_for(how, range, &self.core.fetcher);
                }
                plan
            };
            let plan = match plan {
                Ok(plan) => plan,
                Err(Unplanned::Moved) => {
                    Box::pin(self.await_merge(range, until)).await?;
                    self.refresh_for(range).await?;
                    continue;
                }
                Err(Unplanned::Unknown(from)) => {
                    self.locate(from).await?;
                    continue;
                }
            };
            let began = Instant::now();
            let again = failed.as_ref().is_some_and(|(_, before)| before.for_good);
            let fetched = match again {
                true => Box::pin(fetch_exactly(&self.core.fetcher, &plan)).await,
                false => fetch_all(&self.core.fetcher, &plan, sequential).await,
            };
            let (block, unread) = match fetched {
                // Programs that know of newer writes may be waiting for the same pages by now.
                Ok(_) if how == Use::Kept && began.elapsed() > unleased && !self.is_current() => {
                    unleased *= 4;
                    continue;
                }
                Ok(parts) => return Ok((gather(parts), range.end)),
                Err(failure) => failure,
            };
            // Retry with a fresh layout, because blocks move and capabilities expire.
            if (unread.for_good && again) || Instant::now() + wait >= until {
                let why = unread.why;
                return Err(Error::NoReplica { block, why });
            }
            let (inode, what) = (self.inode, "a minion with its data; see `dfs status`");
            let _row = self.core.waits.write(Wait::File { inode, what });
            failed = Some((block, unread));
            self.state.lock().committed.invalidate_layout();
            sleep(wait).await;
            wait = (wait * 2).min(Duration::from_secs(1));
        }
    }

    /// Whether a read may use the cached state without asking the master.
    fn is_current(&self) -> bool {
        let was_leased = self.state.lock().pages.was_leased();
        was_leased.unwrap_or_else(|| self.is_leased())
    }

    /// Returns the fetch units of the stored parts of `range`, if its layout is cached. If `sequential`,
    /// they include the surrounding data.
    pub(crate) fn units(
        &self,
        range: FileRange,
        sequential: bool,
    ) -> impl Iterator<Item = Unit> + use<> {
        let plan = self
            .state
            .lock()
            .plan(range, &self.core.fetcher)
            .unwrap_or_default();
        plan.spans
            .into_iter()
            .filter_map(move |span| unit_of(&span, sequential))
    }

    /// Whether the cached content and size are valid under a lease.
    pub(crate) fn is_leased(&self) -> bool {
        let known = self.core.attrs.attr(self.inode, self.core.now());
        let version = self.known_version();
        known.is_some_and(|(attr, _)| Some(attr.data_version) == version)
    }

    /// Refreshes the file from the master. Returns whether the result is leased.
    pub(crate) async fn refresh(&self) -> Result<bool, Error> {
        self.refresh_for(FileRange::default()).await
    }

    /// Like [`File::refresh`], and fetches the layout of `part` in the same reply. With concurrent
    /// writers, only a single reply is consistent.
    pub(super) async fn refresh_for(&self, part: FileRange) -> Result<bool, Error> {
        let _query = self.begin_query().await?;
        let reply = self.core.master.view(self.inode, part).await?;
        let Reply { source, answer, .. } = reply;
        let now = self.core.now();
        self.core.attrs.learn(&answer.attr, source, now);
        if self.lose_if_superseded() {
            return Err(Error::HandleLost(self.inode));
        }
        self.learn(answer, source.index);
        // A recall invalidates the pages of the reads that it admits.
        let is_covered = !part.is_empty() && self.state.lock().pages.is_invalidating();
        if source.stamp.is_none() && !is_covered {
            // No recall comes without a lease, so the next read must refresh again.
            self.core.cache_holder.forget_content(self.inode);
        }
        Ok(source.stamp.is_some())
    }

    pub(super) async fn locate(&self, from: u64) -> Result<(), Error> {
        let (inode, _query) = (self.inode, self.begin_query().await?);
        let Reply { source, answer, .. } =
            ask!(self.core.master, "a file layout", locate(inode, from)).await?;
        // The reply has no attributes. Without a lease, it may describe a later version.
        let is_leased = self.is_leased();
        let mut state = self.state.lock();
        if source.index < state.committed.index {
            // A local change overtook this reply, which would restore replaced extents. The caller
            // asks again.
            return Ok(());
        }
        if answer.until <= from || answer.from > from {
            return Err(Error::Unfitting("to locate: nothing is located".to_owned()));
        }
        // A later version must not replace the extents that mapped pages came from.
        let has_origins = state.mapping != Mapping::Impossible && !state.has_write_lease();
        let committed = &mut state.committed;
        let version = is_leased.then_some(&committed.attr);
        match &mut committed.content {
            Content::Extents(extents) if has_origins => extents.fill(&answer, version),
            Content::Extents(extents) => extents.learn(answer, version),
            Content::Inline(_) => committed.stale = true,
        }
        Ok(())
    }
}

/// Returns the bytes of each span. Scattered ones share their requests.
pub(super) async fn fetch_all(
    fetcher: &Arc<Fetcher>,
    plan: &Plan,
    sequential: bool,
) -> Result<Vec<Bytes>, (BlockId, Unread)> {
    let spans = plan.spans.iter();
    if spans.len() >= SCATTERED_MIN {
        let units = spans.clone().filter_map(|span| unit_of(span, sequential));
        fetcher.gather(&Vec::from_iter(units), false);
    }
    try_join_all(spans.map(|span| fetch(fetcher, span, sequential))).await
}

/// Like [`fetch_all`], after a fetch that may have failed at lost bytes beside the wanted ones.
pub(super) async fn fetch_exactly(
    fetcher: &Arc<Fetcher>,
    plan: &Plan,
) -> Result<Vec<Bytes>, (BlockId, Unread)> {
    let mut parts = Vec::new();
    for span in &plan.spans {
        parts.push(match &span.source {
            Source::Stored { place, offset, .. } => {
                let got = fetcher.get_exactly(place, stored(*offset, span)).await;
                got.map_err(|unread| (place.block, unread))?
            }
            Source::Zeros | Source::Bytes(_) => fetch(fetcher, span, false).await?,
        });
    }
    Ok(parts)
}

async fn fetch(
    fetcher: &Arc<Fetcher>,
    span: &Span,
    sequential: bool,
) -> Result<Bytes, (BlockId, Unread)> {
    match &span.source {
        Source::Zeros => Ok(zeros(span.range.len())),
        Source::Bytes(bytes) => Ok(bytes.clone()),
        Source::Stored { offset, .. } => {
            let unit = unit_of(span, sequential).expect("the span is stored");
            let got = fetcher.get(&unit, stored(*offset, span)).await;
            got.map_err(|unread| (unit.place.block, unread))
        }
    }
}

/// The range that a miss of a stored span fetches.
pub(super) fn unit_of(span: &Span, sequential: bool) -> Option<Unit> {
    let Source::Stored {
        place,
        offset,
        around,
        along,
        tag,
    } = &span.source
    else {
        return None;
    };
    let range = if sequential {
        unit(*offset, *around)
    } else {
        *along
    };
    Some(Unit {
        place: place.clone(),
        range,
        tag: *tag,
    })
}

/// The range in the block of a stored span.
fn stored(offset: u32, span: &Span) -> (u32, u32) {
    let len = u32::try_from(span.range.len()).expect("a span is inside a unit");
    (offset, offset + len)
}

/// Returns the fetch unit that contains `offset`, clipped to `around`.
fn unit(offset: u32, around: (u32, u32)) -> (u32, u32) {
    let start = offset / UNIT_BYTES * UNIT_BYTES;
    (start.max(around.0), (start + UNIT_BYTES).min(around.1))
}

impl State {
    fn may_admit(&self, range: FileRange) -> bool {
        !self.awaits_collection
            && !self.pages.hides_end(range, self.size())
            && self.pages.may_admit(range)
    }

    fn admit(&mut self, range: FileRange, recalls: u64) -> bool {
        self.may_admit(range) && self.pages.admit(range, recalls)
    }

    /// Like [`State::plan`]. The last plan of a read that fills pages is their origin.
    fn plan_for(
        &mut self,
        how: Use,
        range: FileRange,
        fetcher: &Fetcher,
    ) -> Result<Plan, Unplanned> {
        let plan = self.plan(range, fetcher)?;
        if how == Use::Kept {
            self.origins.renew(range);
        }
        Ok(plan)
    }

    /// Plans a read of `range`, clipped to the file size.
    fn plan(&self, range: FileRange, fetcher: &Fetcher) -> Result<Plan, Unplanned> {
        if self.committed.stale || self.buffer.is_outdated_in(range) {
            return Err(Unplanned::Moved);
        }
        let file = FileRange {
            start: 0,
            end: self.size(),
        };
        let range = range.overlap(file);
        let mut plan = plan_of(&self.committed.content, range, fetcher.has_disk())?;
        self.buffer.paint(&mut plan, range);
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::attr;
    use dfs_proto::{
        attr::Attr,
        block::{BlockPlace, Capability},
        extent::Extent,
        view::{self, Layout},
    };

    /// The fetches of a file that has 100 bytes at each of these offsets in one block.
    fn units(attr: &Attr, offsets: &[u32], is_tagged: bool) -> Vec<Unit> {
        let block = BlockId(1);
        let extent = |(number, &block_offset): (u64, &u32)| Extent {
            file_offset: number * 100,
            len: 100,
            block,
            block_offset,
        };
        let layout = Layout {
            extents: (0..).zip(offsets).map(extent).collect(),
            blocks: vec![BlockPlace {
                block,
                replicas: Vec::new(),
                sealed: None,
                placement: 0,
                capability: Capability::default(),
            }],
            from: 0,
            until: u64::MAX,
        };
        let content = Content::of(view::Content::Extents(layout), attr);
        let plan = plan_of(&content, FileRange::of(0, attr.size), is_tagged)
            .ok()
            .unwrap();
        Vec::from_iter(plan.spans.iter().filter_map(|span| unit_of(span, true)))
    }

    #[test]
    fn a_history_that_repeats_every_id_has_other_keys_in_the_disk_cache() {
        let (lost, mut repeated) = (attr(1, 100), attr(1, 100));
        repeated.ctime = lost.ctime.after(Duration::from_nanos(1));
        let tag = |attr: &Attr, offset| units(attr, &[offset], true)[0].tag.unwrap().hash;
        assert_eq!(tag(&lost, 0), tag(&attr(1, 100), 0));
        assert_ne!(tag(&lost, 0), tag(&repeated, 0));
        assert_ne!(tag(&lost, 0), tag(&lost, 50), "a gather has moved it");
    }

    #[test]
    fn a_tagged_fetch_has_only_the_bytes_that_its_tag_names() {
        let ranges = |is_tagged| {
            let units = units(&attr(1, 300), &[0, 500, 200], is_tagged);
            Vec::from_iter(units.iter().map(|unit| unit.range))
        };
        assert_eq!(ranges(true), [(0, 100), (500, 600), (200, 300)]);
        assert_eq!(ranges(false), [(0, 600); 3]);
    }
}
