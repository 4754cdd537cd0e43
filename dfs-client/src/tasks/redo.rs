//! The only writer of a session's redo block: begins and ends its spans, and appends the commits.
//!
//! One append is in flight at a time, and the files that wait meanwhile share the next one.

use super::send::RETRY_INTERVAL;
use crate::{
    error::Error,
    file::{
        core::Core,
        redo::{PIECES_MAX, Taken},
        table::Table,
    },
    link::Session,
    outbox::Span,
    write::{APPEND_BYTES_MAX, APPEND_PIECES_MAX, Owner, RIDE_BYTES, RedoBlock, marker},
};
use dfs_proto::{
    error::FsError,
    extent::PIECE_BYTES,
    id::InodeId,
    session::redo::{FILES_MAX, Redo, UNLOGGED_PIECES_MAX},
};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// A span ends after so long without a request. A crash then needs no replay.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// The first and the longest pause after a refused `Begin`. A snapshot refuses them for some milliseconds.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(30));

/// Serves each session in turn.
pub(super) async fn run(core: &Core, table: &Table) {
    loop {
        let Ok(session) = core.master.session().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let mut writer = Writer {
            core,
            table,
            session: &session,
            round: 0,
            marked: 0,
            files: BTreeSet::new(),
            unlogged: VecDeque::new(),
            refused: (Duration::ZERO, Duration::ZERO),
        };
        session.ended.run_until_cancelled(writer.serve()).await;
        // The master replays the span before it passes the session's leases.
        session.window.set_span(Span::Closed);
        core.redo.next_span();
        core.redo.block.lock().take();
    }
}

struct Writer<'a> {
    core: &'a Core,
    table: &'a Table,
    session: &'a Arc<Session>,
    /// The backlog's round at the beginning of the span.
    round: u64,
    /// The position in the last marker.
    marked: u64,
    /// The files of the span.
    files: BTreeSet<InodeId>,
    /// The last change and the pieces of each append that the log may lack.
    unlogged: VecDeque<(u64, usize)>,
    /// The time of the last refusal, and the pause after it.
    refused: (Duration, Duration),
}

impl Writer<'_> {
    /// Never returns.
    async fn serve(&mut self) {
        let (queue, window) = (&self.core.redo, &self.session.window);
        loop {
            let block = queue.block.lock().clone();
            let fit = block
                .clone()
                .filter(|block| self.core.blocks.is_fit(block, self.session));
            match (window.span(), fit, block) {
                (Span::Ending, ..) | (Span::Open, None, _) => self.end().await,
                (Span::Closed, None, Some(unfit)) => {
                    queue.block.lock().take();
                    self.core.blocks.seal_redo(&unfit);
                }
                (span, fit, _) => {
                    if span == Span::Closed {
                        queue.commits.lock().clear();
                    }
                    let newcomers = std::mem::take(&mut *queue.newcomers.lock());
                    let is_idle = newcomers.is_empty() && queue.commits.lock().is_empty();
                    if let (Some(block), Span::Open) = (&fit, span) {
                        self.append(block).await;
                    }
                    self.admit(fit, newcomers).await;
                    if is_idle {
                        self.wait().await;
                    }
                }
            }
        }
    }

    async fn wait(&self) {
        let (came, window) = (self.core.redo.came.notified(), &self.session.window);
        if window.span() == Span::Closed {
            return came.await;
        }
        tokio::select! {
            biased;
            came = timeout(IDLE_MAX, came) => came.unwrap_or_else(|_| window.end_span()),
            () = window.until_ending(true) => {}
        }
    }

    /// Names these files to the master, and begins a span if none is open.
    async fn admit(&mut self, block: Option<RedoBlock>, inodes: Vec<InodeId>) {
        let (core, session) = (self.core, self.session);
        let may_begin = || core.master.expects_delivery(session, core.now()) && !core.is_leaving();
        if inodes.is_empty() || core.now() < self.refused.0 + self.refused.1 || !may_begin() {
            return;
        }
        let files = inodes.into_iter().filter_map(|inode| self.table.get(inode));
        let mut files = Vec::from_iter(files.filter_map(|file| Some((file.redo_terms()?, file))));
        let Some(((_, policy), first)) = files.first() else {
            return;
        };
        let (inode, policy, is_closed) =
            (first.inode, *policy, session.window.span() == Span::Closed);
        let block = match block {
            Some(other) if is_closed && other.policy() != policy => return other.close(),
            Some(block) => block,
            None => match core
                .blocks
                .open_redo(session, Owner { inode, policy })
                .await
            {
                Ok(Some(block)) => core.redo.block.lock().insert(block).clone(),
                Ok(None) | Err(_) => return self.back_off(),
            },
        };
        files.retain(|((_, policy), _)| *policy == block.policy());
        files.truncate(FILES_MAX);
        if self.files.len() + files.len() > FILES_MAX {
            return session.window.end_span();
        }
        if is_closed {
            self.round = core.master.backlog.round();
            session.window.set_span(Span::Open);
        }
        if files.is_empty() || session.window.span() != Span::Open {
            return;
        }
        let begin = Redo::Begin {
            block: block.place().block,
            length: block.length(),
            files: files.iter().map(|(_, file)| file.inode).collect(),
        };
        if let Err(error) = core.master.redo(session, begin).await {
            tracing::debug!("commits take the log first: {error}");
            if let Error::Refused(FsError::NotYourBlock(_)) = error {
                block.close();
            }
            if is_closed {
                session.window.set_span(Span::Closed);
            }
            return self.back_off();
        }
        self.refused.1 = Duration::ZERO;
        for ((lease, _), file) in files {
            self.files.insert(file.inode);
            file.note_admitted(lease);
        }
    }

    fn back_off(&mut self) {
        self.refused = (
            self.core.now(),
            (self.refused.1 * 2).clamp(BACKOFF.0, BACKOFF.1),
        );
    }

    /// Whether the next commit would follow only changes that are durable, and the log keeps up.
    fn may_append(&mut self) -> bool {
        let (core, window) = (self.core, self.session.window.lock());
        self.unlogged
            .retain(|(last, _)| *last > window.queue.applied());
        let pieces: usize = self.unlogged.iter().map(|(_, pieces)| pieces).sum();
        pieces + APPEND_PIECES_MAX <= UNLOGGED_PIECES_MAX
            && window.queue.volatile().is_none()
            && self.session.window.span() == Span::Open
            && core.master.expects_delivery(self.session, core.now())
            && core.blocks.are_riding()
    }

    /// Appends the commits of the waiting files, as far as they fit.
    async fn append(&mut self, block: &RedoBlock) {
        let (core, mut group, mut waiters) = (self.core, Vec::<Taken>::new(), Vec::new());
        let (mut segments, mut times, mut bytes, mut pieces) = (Vec::new(), Vec::new(), 0, 0);
        while bytes + RIDE_BYTES < APPEND_BYTES_MAX as u64
            && pieces + PIECES_MAX < APPEND_PIECES_MAX
            && let Some((inode, waiter)) = { core.redo.commits.lock().pop_front() }
        {
            let file = self.table.get(inode).filter(|_| self.may_append());
            let Some(taken) = file.and_then(|file| file.take_for_redo(block)) else {
                continue;
            };
            for (.., data) in &taken.segments {
                bytes += data.len() as u64;
                pieces += data.len().div_ceil(PIECE_BYTES as usize);
            }
            segments.extend_from_slice(&taken.segments);
            times.push((inode, taken.mtime()));
            group.push(taken);
            waiters.push(waiter);
        }
        if group.is_empty() {
            return;
        }
        // Another thread may have deferred a change, and then written these bytes.
        if !self.may_append() {
            return group.into_iter().for_each(Taken::resend);
        }
        // A recovery may lose the end of the log, and must then omit the commits that build on it (R2).
        let relied = core.master.relied_index.load(Ordering::Acquire);
        let markers = usize::from(std::mem::replace(&mut self.marked, relied) != relied);
        segments.splice(..0, (markers > 0).then(|| marker(relied)));
        let Some(mut extents) = core.blocks.append_redo(block, segments, times).await else {
            self.end().await;
            return group.into_iter().for_each(Taken::resend);
        };
        extents.drain(..markers);
        for taken in group {
            let own = extents.drain(..taken.segments.len()).collect();
            taken.acknowledge(block, own);
        }
        let last = self.session.window.lock().queue.last();
        self.unlogged.push_back((last, pieces + markers));
    }

    /// Logs the remaining commits, and ends the span.
    async fn end(&mut self) {
        let (core, session) = (self.core, self.session);
        session.window.end_span();
        core.redo.next_span();
        let records = session.window.unlogged();
        let files = BTreeSet::from_iter(records.iter().map(|record| record.inode));
        let ended = core.master.redo(session, Redo::End(records)).await;
        // The block may end with a commit that became a late change.
        if ended.is_err() || self.round != core.master.backlog.round() {
            core.redo.block.lock().iter().for_each(RedoBlock::close);
        }
        // The master ends a session only after its replay.
        if let Some(error) = ended.err().filter(|_| !session.ended.is_cancelled()) {
            tracing::error!(
                "the master refuses the last synced writes of the inodes {files:?}: {error}"
            );
            for inode in files {
                core.master
                    .lost
                    .record_dropped(inode, error.clone(), core.now());
            }
            core.master.interrupt(session);
        }
        self.files.clear();
        self.unlogged.clear();
        session.window.set_span(Span::Closed);
    }
}
