//! Recalls the leases on a change's footprint before the change is proposed.
//!
//! Each name is locked for one change at a time. It therefore still resolves to the recalled inode
//! when the change is applied. Inodes are not locked, so several changes of one inode can be in
//! flight.
//!
//! A change's marks stay until its outcome is known, even if the caller has gone. No lease on the
//! affected inodes may be granted while the change can still be applied.
//!
//! A session commits its pages of a file before it acknowledges a recall of that file. Two sessions could
//! thus wait for each other's acknowledgement. The commits and views of a recalled file therefore wait for no
//! reader (L3). The recalls that such a commit leaves behind are *unawaited*: later changes of the
//! file wait for them, and so do its writer's `fsync` and unlock.

use super::{
    acquisitions::Pinned,
    footprint::{Footprint, Target},
    leases::{AffectedInode, Begun, NO_SESSION},
    state::Sessions,
    table::Heard,
};
use crate::{
    leader_base::{Proposal, Proposed},
    paged,
};
use dfs_host::paging;
use dfs_meta::command::{Act, Outcome};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    session::{Event, Recall},
    timing::TURN_AWAITED,
};
use std::collections::BTreeMap;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A pending change's locked names and marked inodes.
#[derive(Debug, Default)]
pub(crate) struct PendingChange {
    names: Vec<(InodeId, Name)>,
    begun: Option<Begun>,
    /// The files whose content changes.
    files: Vec<InodeId>,
    commits: bool,
    /// The change is a commit that has waited for no other session.
    is_prompt: bool,
    /// Whether the caller has gone and will get no reply.
    pub(crate) is_disowned: bool,
}

impl Sessions {
    /// Begins a change. On return, only `session` may still cache the affected inodes.
    ///
    /// The caller must call [`Sessions::end_change`], but only after [`Sessions::outcome`] has returned.
    /// `new` is the inode that the change creates, if any.
    pub(crate) async fn begin_change(
        &self,
        session: SessionId,
        footprint: &Footprint<'_>,
        new: Option<InodeId>,
    ) -> Result<PendingChange, FsError> {
        let names = footprint.names.iter().flatten();
        let names: Vec<_> = names
            .map(|&(parent, name)| (parent, name.clone()))
            .collect();
        let _pinned = self.share_directories(session, &names).await;
        let taken = timeout(TURN_AWAITED, self.take_names(&names)).await;
        taken.map_err(|_| {
            FsError::Unavailable("timed out waiting for an earlier change of the name".to_owned())
        })?;
        let affected = self.resolve(footprint, &names, new);
        if affected.is_empty() {
            return Ok(PendingChange::default());
        }
        // An inherited session must commit before it can confirm, so its commits do not wait.
        let commits = matches!(footprint.target, Target::Commit(_));
        if !commits || self.has_confirmed(session) {
            self.all_are_confirmed_beside(session).await;
        }
        let files = affected.iter().filter(|one| one.content && !one.directory);
        let files = files.map(|one| one.inode).collect();
        let begun = self.begin(session, affected, commits).await;
        Ok(PendingChange {
            names,
            files,
            commits,
            is_prompt: commits && (begun.answers || begun.recalls.is_empty()),
            begun: Some(begun),
            is_disowned: false,
        })
    }

    /// Recalls the write leases on the directories of `names`. Until then, deferred changes may
    /// alter what the names resolve to (W2).
    async fn share_directories(&self, session: SessionId, names: &[(InodeId, Name)]) -> Pinned<'_> {
        let pinned = self.pin(names.iter().map(|(directory, _)| *directory));
        for (directory, _) in names {
            if self.leases.lock().writer(*directory, session).is_some() {
                self.all_are_confirmed_beside(session).await;
                self.share(session, &[*directory]).await;
            }
        }
        pinned
    }

    /// Applies an act of no session, after all holders have invalidated the inodes and names that
    /// `changed` returns. Not cancellation-safe.
    pub(crate) async fn act_under_recall(
        &self,
        act: Act,
        changed: impl Fn() -> Result<Vec<(InodeId, Option<Name>)>, FsError>,
    ) -> Result<(), FsError> {
        self.act_for(NO_SESSION, act, changed).await
    }

    /// Like [`Sessions::act_under_recall`], for a session that invalidates its own caches.
    pub(crate) async fn act_for(
        &self,
        session: SessionId,
        act: Act,
        changed: impl Fn() -> Result<Vec<(InodeId, Option<Name>)>, FsError>,
    ) -> Result<(), FsError> {
        let act = match paging::is_active() {
            true => paged::rehearsed(&self.reader, self.proposer.now(), act).await?,
            false => act,
        };
        let recalled = self.recall_all(session, changed).await?;
        let submitted = self.proposer.submit(act).await;
        let pending = submitted.inspect_err(|_| {
            self.end_change(&recalled, false);
        })?;
        let known = pending.outcome().await;
        let (_, outcome) = known.inspect_err(|_| self.abandon(&recalled))?;
        self.end_change(&recalled, false);
        self.announce(session, &recalled);
        match outcome {
            Outcome::Refused(error) => Err(error),
            _ => Ok(()),
        }
    }

    async fn recall_all(
        &self,
        session: SessionId,
        changed: impl Fn() -> Result<Vec<(InodeId, Option<Name>)>, FsError>,
    ) -> Result<PendingChange, FsError> {
        let names = changed()?.into_iter();
        let names = names.filter_map(|(inode, name)| Some((inode, name?)));
        let mut names: Vec<(InodeId, Name)> = names.collect();
        names.sort_unstable();
        names.dedup();
        let _pinned = self.share_directories(session, &names).await;
        let taken = timeout(TURN_AWAITED, self.take_names(&names)).await;
        taken.map_err(|_| {
            FsError::Unavailable("timed out waiting for an earlier change of the name".to_owned())
        })?;
        let mut affected: BTreeMap<InodeId, AffectedInode> = BTreeMap::new();
        for (inode, name) in changed().inspect_err(|_| self.give_back(&names))? {
            let one = affected.entry(inode).or_insert_with(|| {
                let kind = self.reader.getattr(inode).map(|found| found.answer.kind);
                let directory = name.is_some() || kind == Ok(FileKind::Directory);
                AffectedInode {
                    inode,
                    directory,
                    names: Vec::new(),
                    only_names: false,
                    content: !directory,
                }
            });
            one.names.extend(name);
        }
        self.all_are_confirmed_beside(session).await;
        let begun = self.begin(session, affected.into_values().collect(), false);
        Ok(PendingChange {
            names,
            begun: Some(begun.await),
            ..PendingChange::default()
        })
    }

    /// Marks the affected inodes and waits for all other sessions to invalidate them.
    ///
    /// A session that `commits` a file waits for no reader once that file is recalled from it (see `crossing`).
    pub(crate) async fn begin(
        &self,
        session: SessionId,
        affected: Vec<AffectedInode>,
        commits: bool,
    ) -> Begun {
        let files: Vec<InodeId> = affected
            .iter()
            .filter(|one| one.content)
            .map(|one| one.inode)
            .collect();
        let begun = self.leases.lock().begin(session, affected, self.now());
        let (since, neighbours) = (self.now(), self.recall_neighbours(&begun.recalls));
        let mut sent = self.recall(&begun.recalls);
        if !sent.is_empty() {
            // A recalled session may be waiting for an earlier change, and need that reply first.
            self.change_progress.notify_waiters();
        }
        if begun.answers && commits {
            for event in sent {
                self.note_unawaited(&files, event);
            }
            return begun;
        }
        let (mut absent, recalled) = (Vec::new(), sent.len());
        sent.extend(self.unawaited(session, &files));
        for (at, (other, number)) in sent.into_iter().enumerate() {
            if begun.writers.contains(&other) {
                self.wait_until_shared(other, number, None).await;
                continue;
            }
            let is_heard = tokio::select! {
                biased;
                is_heard = self.wait_until_heard(other, number) => is_heard,
                () = self.until_recalled(session, &files, 0), if commits => {
                    self.note_unawaited(&files, (other, number));
                    continue;
                }
            };
            if !is_heard {
                absent.push(other);
            } else if at < recalled {
                for (_, inode) in neighbours.iter().filter(|(reader, _)| *reader == other) {
                    self.leases.lock().evict(other, *inode, since);
                }
            }
        }
        // An inherited session's commit has not waited for the others, which may be about to confirm.
        if !files.is_empty() && (!commits || self.has_confirmed(session)) {
            self.await_inherited_holders(session, &files).await;
            absent.extend(
                self.table
                    .lock()
                    .absent()
                    .into_iter()
                    .filter(|other| *other != session),
            );
        }
        self.lapse_holders(&absent, &files).await;
        begun
    }

    /// Sends recalls, and returns each recipient with its event number.
    fn recall(&self, recalls: &[(SessionId, Recall)]) -> Vec<(SessionId, u64)> {
        let mut sent = Vec::with_capacity(recalls.len());
        for (other, recall) in recalls {
            let event = Event::Recall(recall.clone());
            let number = self.table.lock().send_event(*other, event);
            if let Some(number) = number {
                self.leases.lock().recall_sent(recall.inode, *other, number);
                sent.push((*other, number));
            }
        }
        sent
    }

    /// Waits for a change's outcome. If the caller is `gone` earlier, its session is recalled like
    /// any other holder.
    pub(crate) async fn outcome(
        &self,
        pending: &mut PendingChange,
        change: Proposal,
        gone: &CancellationToken,
    ) -> Proposed {
        let outcome = change.outcome();
        tokio::pin!(outcome);
        tokio::select! {
            biased;
            outcome = &mut outcome => return outcome,
            () = gone.cancelled() => self.disown(pending),
        }
        outcome.await
    }

    fn disown(&self, pending: &mut PendingChange) {
        pending.is_disowned = true;
        if let Some(begun) = &mut pending.begun {
            let recalls = self.leases.lock().disown(begun);
            self.recall(&recalls);
        }
    }

    /// Ends a change. `replied` says that it was applied and its session gets the reply. Returns
    /// whether that reply may be cached.
    pub(crate) fn end_change(&self, pending: &PendingChange, replied: bool) -> bool {
        let begun = pending.begun.as_ref();
        for file in &pending.files {
            let crossing = begun.and_then(|begun| self.leases.lock().crossing_recall(begun, *file));
            let Some((session, number)) = crossing else {
                continue;
            };
            // An ordinary handover of the write lease must not cost a second recall.
            let heard = self.table.lock().heard(session, number, self.now());
            if !pending.is_prompt || !matches!(heard, Heard::NotYet(..)) {
                self.leases.lock().note_withheld(session, *file);
            }
        }
        let kept = begun.is_some_and(|begun| self.leases.lock().end(begun, replied, self.now()));
        self.give_back(&pending.names);
        // A reply without a lease makes the writer wait for the invalidations before it reports success.
        kept && (!pending.commits || self.unawaited(NO_SESSION, &pending.files).is_empty())
    }

    /// Records an applied change for the watchers on other mounts.
    pub(crate) fn announce(&self, session: SessionId, change: &PendingChange) {
        if self.watchers.lock().is_empty() {
            return;
        }
        // An undo does not mark the inodes that it creates.
        let named = change
            .names
            .iter()
            .flat_map(|(parent, name)| self.reader.lookup(*parent, name));
        let marked = change.begun.iter().flat_map(Begun::inodes);
        let inodes = Vec::from_iter(named.map(|found| found.answer.inode).chain(marked));
        self.watchers
            .lock()
            .note(session, || inodes.iter().copied());
    }

    /// Runs `work` while no change of this name can begin. Not cancellation-safe.
    pub(crate) async fn with_name<T>(
        &self,
        session: SessionId,
        name: (InodeId, Name),
        work: impl Future<Output = T>,
    ) -> T {
        let names = [name];
        let _pinned = self.share_directories(session, &names).await;
        self.take_names(&names).await;
        let done = work.await;
        self.give_back(&names);
        done
    }

    /// Abandons a change whose outcome is unknown because leadership was lost. Its marks stay for
    /// the rest of this leader's life. Its names are unlocked, so that waiters get the same error.
    pub(crate) fn abandon(&self, pending: &PendingChange) {
        self.give_back(&pending.names);
    }

    async fn take_names(&self, names: &[(InodeId, Name)]) {
        if names.is_empty() {
            return;
        }
        loop {
            let freed = self.change_progress.notified();
            tokio::pin!(freed);
            freed.as_mut().enable();
            if self.leases.lock().take_names(names) {
                return;
            }
            freed.await;
        }
    }

    fn give_back(&self, names: &[(InodeId, Name)]) {
        self.leases.lock().give_back(names);
        self.change_progress.notify_waiters();
    }

    /// Returns the inodes that a footprint covers in the current tables.
    fn resolve(
        &self,
        footprint: &Footprint<'_>,
        names: &[(InodeId, Name)],
        new: Option<InodeId>,
    ) -> Vec<AffectedInode> {
        let mut affected = directories_of(names);
        let content = footprint.content;
        let mut inode = |inode: InodeId, directory: bool| {
            if !affected.iter().any(|t| t.inode == inode) {
                affected.push(AffectedInode {
                    inode,
                    directory,
                    names: Vec::new(),
                    only_names: false,
                    content,
                });
            }
        };
        if footprint.removes {
            for (directory, name) in names {
                // The applier refuses a missing name later.
                if let Ok(found) = self.reader.lookup(*directory, name) {
                    let attr = found.answer;
                    inode(attr.inode, attr.kind == FileKind::Directory);
                }
            }
        }
        match footprint.target {
            Target::None => {}
            Target::New { directory } => new.into_iter().for_each(|new| inode(new, directory)),
            Target::File(file) => inode(file, false),
            Target::Inode(one) => {
                let kind = self.reader.getattr(one).map(|found| found.answer.kind);
                inode(one, kind == Ok(FileKind::Directory));
            }
            Target::Commit(files) => files.iter().for_each(|file| inode(file.inode, false)),
        }
        affected
    }
}

/// Groups changed names by directory.
fn directories_of(names: &[(InodeId, Name)]) -> Vec<AffectedInode> {
    let mut affected: Vec<AffectedInode> = Vec::new();
    for (directory, name) in names {
        match affected.iter_mut().find(|t| t.inode == *directory) {
            Some(known) => known.names.push(name.clone()),
            None => affected.push(AffectedInode {
                inode: *directory,
                directory: true,
                names: vec![name.clone()],
                only_names: true,
                content: false,
            }),
        }
    }
    affected
}

impl Sessions {
    /// Returns once a session owes an acknowledgement for one of these files, after event `heard`.
    pub(super) async fn until_recalled(&self, session: SessionId, files: &[InodeId], heard: u64) {
        let events = self.table.lock().watch(session);
        let is_recalled = || self.table.lock().is_recalled(session, files, heard);
        if let Some(mut events) = events {
            loop {
                if is_recalled() {
                    return;
                }
                if events.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    /// Records that a change of these files proceeds before a session has acknowledged its event.
    fn note_unawaited(&self, files: &[InodeId], (session, number): (SessionId, u64)) {
        let mut all = self.unawaited.lock();
        for file in files {
            if !all.contains(&(*file, session, number)) {
                all.push((*file, session, number));
            }
        }
    }

    /// The events by which other sessions have yet to drop older content of these files.
    pub(super) fn unawaited(&self, session: SessionId, files: &[InodeId]) -> Vec<(SessionId, u64)> {
        let mut all = self.unawaited.lock();
        all.retain(|(_, other, number)| {
            let heard = self.table.lock().heard(*other, *number, self.now());
            matches!(heard, Heard::NotYet(..))
        });
        let others = all
            .iter()
            .filter(|(file, other, _)| *other != session && files.contains(file));
        others.map(|(_, other, number)| (*other, *number)).collect()
    }

    /// Waits until no other session can show content of a file that an applied commit has replaced.
    pub(crate) async fn await_invalidations(&self, session: SessionId, file: InodeId) {
        for (other, number) in self.unawaited(session, &[file]) {
            self.wait_until_heard(other, number).await;
        }
    }
}
