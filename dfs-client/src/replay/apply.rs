//! Applies one step, unless another client has changed its inodes since.
//!
//! A step may run twice, because the outcome of a change is unknown if its session ends. Each one
//! therefore recognizes its own result. A step leaves the backlog only when it is on disk.

use super::{
    applied::{count_applied, find},
    rescue::Rescue,
};
use crate::{
    cache_grant::absence,
    core::Core,
    error::Error,
    fs::{Dfs, OpenHow},
    handle::OpenFile,
    link::{Action, Replayed, Seen, Step, Steps},
    write::Owner,
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FileKind, SetAttr, SetTime},
    change::{Caller, Change, Make, RenameMode},
    error::FsError,
    extent::{FileRange, INLINE_BYTES_MAX},
    id::InodeId,
    name::Name,
    session::{FLOCK_RANGE, LOCK_END_MAX, LockKind, LockWish},
    time::Timestamp,
};

/// The result of a step: the new state of its subject, if that has changed.
type Outcome = Result<Option<Replayed>, Error>;

/// The refusal that stands for newer work of another client.
const CONFLICT: Error = Error::Refused(FsError::Exists);

/// The time within which the client's own writes follow a step in its batch. No other client gets to
/// the file so soon.
const OWN_TIME_NS: i128 = 1_000_000_000;

/// The replay of the backlog of `owner`, through the client `dfs`.
pub(super) struct Replay<'a> {
    pub(super) owner: &'a Core,
    pub(super) dfs: &'a Dfs,
}

/// Whether an error says that a step cannot be applied in place, however often it is retried.
fn is_conflict(error: &Error) -> bool {
    use FsError::{Damaged, NoSpace, ReadOnly, SyncFirst, TooManyOutstanding};
    match error {
        Error::Refused(refusal) => !matches!(
            refusal,
            NoSpace(_) | ReadOnly(_) | SyncFirst(_) | TooManyOutstanding | Damaged(_)
        ),
        _ => false,
    }
}

impl Replay<'_> {
    /// Applies all steps.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let backlog = &self.owner.master.backlog;
        let applied = count_applied(self.dfs, &self.steps(|steps| steps.queue.clone())).await?;
        self.dfs.sync_names().await?;
        backlog.advance(applied, None);
        while let Some(step) = self.steps(|steps| steps.queue.front().cloned()) {
            let is_repeat = backlog.with(|steps| std::mem::replace(&mut steps.is_begun, true));
            let result = match self.apply(&step, is_repeat).await {
                Err(error) if is_conflict(&error) => self.rescue(&step).await?,
                result => result?,
            };
            self.dfs.sync_names().await?;
            backlog.advance(1, result);
        }
        Ok(())
    }

    fn steps<T>(&self, read: impl FnOnce(&Steps) -> T) -> T {
        self.owner.master.backlog.with(|steps| read(steps))
    }

    /// The state in which the replay expects an inode.
    fn expected(&self, seen: &Seen) -> Replayed {
        let known = self.steps(|steps| steps.replayed.get(&seen.inode).copied());
        known.unwrap_or(Replayed {
            inode: Some(seen.inode),
            version: seen.version,
            is_rescued: false,
        })
    }

    /// The inode that stands for an original one.
    fn current(&self, inode: InodeId) -> Result<InodeId, Error> {
        let known = self.steps(|steps| steps.replayed.get(&inode).map(|known| known.inode));
        known.unwrap_or(Some(inode)).ok_or(CONFLICT)
    }

    async fn entry(&self, parent: InodeId, name: &Name) -> Result<Option<Attr>, Error> {
        absence(self.dfs.lookup(self.current(parent)?, name).await)
    }

    /// Whether `attr` is the expected inode, without content of another client. A directory is
    /// removed only while it is empty.
    fn is_unchanged(&self, attr: &Attr, seen: &Seen) -> bool {
        let expected = self.expected(seen);
        let has_content = attr.kind != FileKind::File || attr.data_version == expected.version;
        Some(attr.inode) == expected.inode && has_content
    }

    /// Whether a name of `attr` may go. The last name stays if the client has seen another remain.
    fn may_remove(&self, attr: &Attr, seen: &Seen) -> bool {
        self.is_unchanged(attr, seen) && (seen.is_removed || attr.links > 1)
    }

    /// Whether another client has locked or changed a file beside the step's, whose lock was lost.
    /// The lock on a database also covers its journal, which must then neither appear nor vanish.
    async fn is_taken_over(&self, step: &Step) -> Result<bool, Error> {
        for (locked, version) in self.steps(|steps| steps.unlocked_beside(step)) {
            let found = find(self.dfs, locked).await?;
            if found.is_none_or(|attr| attr.data_version != version) {
                return Ok(true);
            }
            let file = self.dfs.open(locked, OpenHow::default()).await?.file;
            for range in [FileRange::of(0, LOCK_END_MAX), FLOCK_RANGE] {
                let (owner, kind, pid) = (0, LockKind::Exclusive, 0);
                if file
                    .test_lock(LockWish {
                        owner,
                        range,
                        kind,
                        pid,
                    })
                    .await?
                    .is_some()
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn apply(&self, step: &Step, is_repeat: bool) -> Outcome {
        let expected = self.expected(&step.subject);
        let Some(inode) = expected.inode else {
            return Ok(None);
        };
        let change = match &step.action {
            Action::Write { .. } => return self.write(step, (inode, expected), is_repeat).await,
            Action::Change(change) => change,
        };
        match change {
            Change::Make { .. } => return self.make(step, is_repeat).await,
            Change::SetAttr { set, .. } => self.setattr(step, inode, set.clone()).await?,
            // A rescued inode already has its last name there.
            _ if expected.is_rescued => {}
            Change::Link { parent, name, .. } => {
                let found = self.entry(*parent, name).await?;
                if found.is_none_or(|attr| attr.inode != inode) {
                    self.dfs.link(inode, self.current(*parent)?, name).await?;
                }
            }
            Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } => {
                if self.entry(*parent, name).await?.is_some() && self.is_taken_over(step).await? {
                    return Err(CONFLICT);
                }
                self.remove((*parent, name), step).await?;
            }
            Change::Rename {
                parent,
                name,
                new_parent,
                new_name,
                ..
            } => {
                self.rename(step, (*parent, name), (*new_parent, new_name))
                    .await?
            }
            _ => {}
        }
        Ok(None)
    }

    /// Removes a name, if it has the inode that the client saw there.
    async fn remove(&self, (parent, name): (InodeId, &Name), step: &Step) -> Result<(), Error> {
        let seen = &step.subject;
        let remover = match &step.action {
            Action::Change(Change::Remove { remover, .. }) => Some(remover.clone()),
            _ => None,
        };
        let found = self.entry(parent, name).await?;
        let removed = match found.filter(|attr| Some(attr.inode) == self.expected(seen).inode) {
            Some(attr) if !self.may_remove(&attr, seen) => Err(CONFLICT),
            Some(attr) if attr.kind == FileKind::Directory => {
                self.dfs
                    .rmdir_by(self.current(parent)?, name, remover)
                    .await
            }
            Some(_) => {
                self.dfs
                    .unlink_by(self.current(parent)?, name, remover)
                    .await
            }
            None => return Ok(()),
        };
        removed.map(drop)
    }

    async fn make(&self, step: &Step, is_repeat: bool) -> Outcome {
        let Action::Change(Change::Make {
            parent,
            name,
            what,
            mode,
            caller,
        }) = &step.action
        else {
            return Ok(None);
        };
        let is_file = matches!(what, Make::File { .. });
        if is_file && self.is_taken_over(step).await? {
            return Err(CONFLICT);
        }
        let attr = match self.entry(*parent, name).await? {
            None => {
                let (parent, what) = (self.current(*parent)?, closed(what));
                self.dfs.make(parent, name, what, *mode, *caller).await?
            }
            Some(found) if is_repeat && self.is_just_made(&found, what, &step.subject).await? => {
                found
            }
            Some(found) if *what == Make::Directory && self.can_merge(&found, &step.subject) => {
                return Ok(Some(Replayed::of(&found, false)));
            }
            Some(_) => return Err(CONFLICT),
        };
        self.dfs.setattr(attr.inode, modified_at(step.time)).await?;
        Ok(Some(Replayed::of(&attr, false)))
    }

    /// Whether another client's directory can stand for a new one, as with `mkdir -p`. It must not
    /// show the entries to more users, and no later step may take it from that client.
    fn can_merge(&self, found: &Attr, seen: &Seen) -> bool {
        let is_public = seen.mode & 0o005 == 0o005;
        let is_as_private =
            (found.uid, found.gid) == (seen.uid, seen.gid) && found.mode & !seen.mode & 0o077 == 0;
        found.kind == FileKind::Directory
            && (is_public || is_as_private)
            && !self.steps(|steps| steps.moves(seen.inode))
    }

    /// Whether an inode is indistinguishable from the result of a `Make`.
    async fn is_just_made(&self, found: &Attr, what: &Make, seen: &Seen) -> Result<bool, Error> {
        let is_alike = match (what, found.kind) {
            (Make::Symlink(target), FileKind::Symlink) => {
                self.dfs.readlink(found.inode).await? == target
            }
            (Make::File { .. }, FileKind::File) | (Make::Directory, FileKind::Directory) => true,
            _ => false,
        };
        Ok(is_alike && found.data_version == 0 && (found.uid, found.mode) == (seen.uid, seen.mode))
    }

    /// Sets the attributes that no other client has set since.
    async fn setattr(&self, step: &Step, inode: InodeId, mut set: SetAttr) -> Result<(), Error> {
        let (attr, seen) = (self.dfs.getattr(inode).await?, &step.subject);
        let is_ours = self.steps(|steps| steps.replayed.contains_key(&seen.inode));
        let has_owners = is_ours || (attr.uid, attr.gid) == (seen.uid, seen.gid);
        let has_mode = is_ours || attr.mode == seen.mode;
        // Taking rights away is safe under any owner.
        let mode = set
            .mode
            .take_if(|mode| !(has_mode && (has_owners || *mode & !attr.mode == 0)));
        let [uid, gid] = [&mut set.uid, &mut set.gid].map(|id| id.take_if(|_| !has_owners));
        if (
            mode.unwrap_or(attr.mode),
            uid.unwrap_or(attr.uid),
            gid.unwrap_or(attr.gid),
        ) != (attr.mode, attr.uid, attr.gid)
        {
            self.report(step, None);
        }
        for time in [&mut set.atime, &mut set.mtime] {
            if *time == Some(SetTime::Now) {
                *time = Some(SetTime::At(step.time));
            }
        }
        if !self.is_unchanged(&attr, seen) {
            // An old time would hide the newer content from make and rsync.
            (set.atime, set.mtime) = (None, None);
        }
        self.dfs.setattr(inode, set).await.map(drop)
    }

    async fn rename(
        &self,
        step: &Step,
        (parent, name): (InodeId, &Name),
        (new_parent, new_name): (InodeId, &Name),
    ) -> Result<(), Error> {
        let expected = self.expected(&step.subject);
        let moved = self.entry(parent, name).await?;
        let Some(moved) = moved.filter(|attr| Some(attr.inode) == expected.inode) else {
            return Ok(());
        };
        // A power loss on the master may have taken the content.
        if moved.kind == FileKind::File && moved.data_version < expected.version {
            return Err(CONFLICT);
        }
        if !self.is_unchanged(&moved, &step.subject) {
            // A later step may remove the new name or reuse the old one, as an editor does.
            self.report(step, None);
            return Ok(());
        }
        let mode = match (self.entry(new_parent, new_name).await?, &step.replaced) {
            // A repeated link has restored the old name.
            (Some(found), _) if found.inode == moved.inode => {
                return self.remove((parent, name), step).await;
            }
            (Some(found), Some(replaced)) if self.may_remove(&found, replaced) => {
                RenameMode::Replace
            }
            _ => RenameMode::NoReplace,
        };
        let (parent, new_parent) = (self.current(parent)?, self.current(new_parent)?);
        self.dfs
            .rename(parent, name, new_parent, new_name, mode)
            .await
    }

    async fn write(
        &self,
        step: &Step,
        (inode, expected): (InodeId, Replayed),
        is_repeat: bool,
    ) -> Outcome {
        let Action::Write { segments, .. } = &step.action else {
            return Ok(None);
        };
        let was_locked = self.steps(|steps| steps.unlocked.contains_key(&step.subject.inode));
        if !expected.is_rescued && (was_locked || self.is_taken_over(step).await?) {
            return Err(CONFLICT);
        }
        self.await_minions(&self.dfs.getattr(inode).await?, segments)
            .await?;
        let opened = self.dfs.open(inode, OpenHow::default()).await?;
        // A commit whose reply was lost has the client's own time. Equal bytes of a later time are
        // another client's, such as the same line in a log.
        let is_own =
            is_repeat || opened.attr.mtime.as_nanos() <= step.time.as_nanos() + OWN_TIME_NS;
        let is_free = expected.is_rescued
            || self.is_unchanged(&opened.attr, &step.subject)
            || is_own
                && opened.attr.truncations == step.subject.truncations
                && only_extends(&opened.file, opened.attr.size, segments).await?;
        if !is_free || opened.attr.links == 0 {
            return Err(CONFLICT);
        }
        let attr = write_all(&opened.file, step).await?;
        Ok(Some(Replayed::of(&attr, expected.is_rescued)))
    }

    /// Waits for minions before the replay takes a write lease, for which other clients would wait.
    async fn await_minions(&self, file: &Attr, segments: &[(u64, Bytes)]) -> Result<(), Error> {
        let (blocks, session) = (&self.dfs.core.blocks, self.dfs.core.master.session().await?);
        let ends = segments.iter().map(|(at, bytes)| at + bytes.len() as u64);
        let is_inline = ends.fold(file.size, u64::max) <= u64::from(INLINE_BYTES_MAX);
        if is_inline || blocks.is_ready(&session, file.policy) {
            return Ok(());
        }
        let (inode, policy) = (file.inode, file.policy);
        let (share, probe) = (
            blocks.shared(policy),
            vec![(inode, 0, Bytes::from_static(&[0]))],
        );
        let sent = blocks.send(&share, &session, Owner { inode, policy }, probe, false);
        sent.await.map(drop)
    }

    /// Stores the content of a step that cannot be applied in place.
    async fn rescue(&self, step: &Step) -> Outcome {
        let seen = &step.subject;
        let (path, is_removed) = self.steps(|s| (s.path(seen.inode), s.removes(seen.inode)));
        let rescue = Rescue::new(self.dfs, self.owner, seen, path);
        let expected = self.expected(seen).inode;
        // A program that syncs the path finds the other client's inode there.
        let place = self.steps(|steps| steps.places.get(&seen.inode).cloned());
        if let Some((parent, name)) = place.filter(|_| !is_removed)
            && let Ok(Some(found)) = self.entry(parent, &name).await
        {
            let lost = &self.owner.master.lost;
            lost.record_unapplied([found.inode], self.owner.now());
        }
        let (attr, place) = match &step.action {
            Action::Write { .. } | Action::Change(Change::Make { .. }) if is_removed => {
                return Ok(Some(Replayed {
                    inode: None,
                    version: 0,
                    is_rescued: true,
                }));
            }
            Action::Change(Change::Make {
                what, mode, caller, ..
            }) => rescue.make(closed(what), *mode, *caller).await?,
            Action::Write { .. } => {
                let (uid, gid, umask) = (seen.uid, seen.gid, 0);
                let (what, caller) = (Make::File { open: false }, Caller { uid, gid, umask });
                let (attr, place) = rescue.make(what, seen.mode & 0o777, caller).await?;
                // A retry, as after a full disk, must fill this file instead of making another.
                let copy = Replayed::of(&attr, true);
                let backlog = &self.owner.master.backlog;
                backlog.with(|steps| steps.replayed.insert(seen.inode, copy));
                self.report(step, Some(&place));
                return self.write(step, (attr.inode, copy), false).await;
            }
            Action::Change(Change::Rename { parent, name, .. }) if is_removed => {
                return match self.remove((*parent, name), step).await {
                    Err(error) if !is_conflict(&error) => Err(error),
                    _ => Ok(None),
                };
            }
            Action::Change(Change::Rename { parent, name, .. }) => {
                let moved = async { rescue.take(self.current(*parent)?, name).await };
                return self.rescue_name(step, moved.await);
            }
            Action::Change(Change::Link { .. })
                if let Some(inode) = expected
                    && !is_removed =>
            {
                // The inode retains its other names, so later steps still apply to it.
                return self
                    .rescue_name(step, rescue.link(inode).await)
                    .map(|_| None);
            }
            // The other client's removal, entry or attributes prevail.
            Action::Change(_) => {
                self.report(step, None);
                return Ok(None);
            }
        };
        self.report(step, Some(&place));
        Ok(Some(Replayed::of(&attr, true)))
    }

    /// Finishes the rescue of a rename or link. If even that is refused, the inode is gone or retains
    /// its old name.
    fn rescue_name(&self, step: &Step, rescued: Result<(Attr, String), Error>) -> Outcome {
        match rescued {
            Ok((attr, place)) => {
                self.report(step, Some(&place));
                Ok(Some(Replayed::of(&attr, true)))
            }
            Err(error) if is_conflict(&error) => {
                self.report(step, None);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Logs a conflict with the `place` of its content, and makes the next fsync report it.
    fn report(&self, step: &Step, place: Option<&str>) {
        let path = self.steps(|steps| steps.display(step.subject.inode));
        let effect = place.map_or("it is skipped".to_owned(), |to| {
            format!("its content is in {to}")
        });
        tracing::warn!("a change of {path} conflicts with newer work; {effect}");
        let mut inodes = step.inodes();
        inodes.extend(self.steps(|s| s.places.get(&step.subject.inode).map(|place| place.0)));
        let current = inodes.iter().filter_map(|inode| self.current(*inode).ok());
        let inodes: Vec<InodeId> = current.chain(inodes.iter().copied()).collect();
        self.owner
            .master
            .lost
            .record_unapplied(inodes, self.owner.now());
    }
}

/// Restores a modification time. Build tools compare those of the replayed files.
fn modified_at(time: Timestamp) -> SetAttr {
    SetAttr {
        mtime: Some(SetTime::At(time)),
        ..SetAttr::default()
    }
}

/// The same kind of inode, without a handle.
fn closed(what: &Make) -> Make {
    match what {
        Make::File { .. } => Make::File { open: false },
        other => other.clone(),
    }
}

/// Whether segments repeat the bytes that a file of `size` has, and otherwise append to it.
async fn only_extends(
    file: &OpenFile,
    mut size: u64,
    segments: &[(u64, Bytes)],
) -> Result<bool, Error> {
    for (at, bytes) in segments {
        let len = u32::try_from(bytes.len()).expect("a segment fits into the dirty budget");
        if *at > size || !bytes.starts_with(&file.read(*at, len).await?) {
            return Ok(false);
        }
        size = size.max(at + u64::from(len));
    }
    Ok(true)
}

/// Writes and syncs the bytes of a step, with their original time.
async fn write_all(file: &OpenFile, step: &Step) -> Result<Attr, Error> {
    if let Action::Write {
        segments,
        kill_privileges,
    } = &step.action
    {
        let before = file.attr();
        for (at, bytes) in segments {
            file.write(Some(*at), bytes, *kill_privileges).await?;
        }
        file.fsync().await?;
        // A file that had content must not look older than before.
        let mtime = if before.size > 0 {
            before.mtime.max(step.time)
        } else {
            step.time
        };
        file.setattr(modified_at(mtime)).await?;
    }
    Ok(file.attr())
}
