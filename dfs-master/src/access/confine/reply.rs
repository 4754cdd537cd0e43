//! Translates the master's replies and events for a limited client, and removes foreign facts.

use super::bounds::{Bounds, Need};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Changed, Logged},
    error::FsError,
    id::{BlockId, InodeId, SessionId},
    service::{MasterResponse, SnapshotAnswer, Taken},
    session::{Event, Events, SpaceGrant, acquire::Acquired},
};

/// The context of one reply.
#[derive(Clone, Copy)]
pub(crate) struct Reply<'a> {
    pub(super) bounds: Bounds<'a>,
    /// The session that asks for unsynced blocks.
    pub(super) session: Option<SessionId>,
    /// The inode that the request reads.
    pub(super) subject: Option<InodeId>,
    /// Whether `getattr` stands in for a request for the root's parent.
    pub(super) is_own_parent: bool,
}

impl Reply<'_> {
    /// Rewrites a response for the client.
    pub(crate) fn translate(self, response: &mut MasterResponse) {
        use MasterResponse as To;
        let bounds = self.bounds;
        let outward = |(inode, _): &mut (InodeId, u64)| bounds.outward(inode);
        if let (To::Getattr(root), true) = (&*response, self.is_own_parent) {
            *response = To::Parent(root.clone());
        }
        match response {
            To::OpenSession(Ok(grant)) => {
                grant.read_only = bounds.rights.read_only;
                grant.squash = bounds.rights.squash;
            }
            To::Events(result) | To::BriefEvents(result) => self.events(result),
            To::ShareAhead(Ok(asked)) => asked.iter_mut().for_each(outward),
            To::Statfs(Ok(space)) => bounds.own_space(self.subject.unwrap_or(bounds.root()), space),
            To::Change(result) => self.change(result),
            To::Create(result) => self.created(result),
            To::RenameAndOpen(result) => self.taken(result),
            To::Permissions(result) => self.logged(result, |_| {}),
            To::Getattr(result) | To::Parent(result) => self.logged(result, |attr| self.attr(attr)),
            To::View(result) | To::Claim(result) => {
                self.logged(result, |view| self.attr(&mut view.attr));
            }
            To::Unsynced(result) => self.logged(result, |ends| self.unsynced(ends)),
            To::GrantSpace(result) => self.logged(result, |grant| self.grant(grant)),
            To::Batch(result) | To::Revalidate(result) => {
                self.logged(result, |all| all.iter_mut().for_each(|one| self.attr(one)))
            }
            To::Acquire(result) | To::Survey(result) | To::Preview(result) => self
                .logged(result, |all| {
                    all.iter_mut().for_each(|one| self.acquired(one))
                }),
            To::Holdings(result) => self.logged(result, |page| {
                page.open.retain(|attr| bounds.row(attr.inode).is_ok());
                page.open.iter_mut().for_each(|one| self.attr(one));
            }),
            // The root is no entry of a directory inside, so these answers need no translation.
            To::Lookup(result) => self.logged(result, |_| {}),
            To::Readdir(result) => self.logged(result, |_| {}),
            To::Locate(result) => self.logged(result, |_| {}),
            To::Readlink(result) | To::Getxattr(result) => self.logged(result, |_| {}),
            To::Listxattr(result) => self.logged(result, |_| {}),
            To::Past(result) => self.logged(result, |answer| self.past(answer)),
            To::Hold(result) => self.logged(result, |_| {}),
            To::Volume(result) => self.logged(result, |_| {}),
            To::Pin(result) => self.logged(result, |()| {}),
            To::TestLock(result) => self.logged(result, |_| {}),
            To::OpenSession(Err(error))
            | To::ShareAhead(Err(error))
            | To::Statfs(Err(error))
            | To::Late(Err(error))
            | To::IsRunning(Err(error))
            | To::AwaitLock(Err(error)) => bounds.outward_error(error),
            To::AwaitLock(Ok(_))
            | To::IsRunning(Ok(_))
            | To::NoteRunning(_)
            | To::Watch(_)
            | To::Distances(_)
            | To::EpochTimes(_)
            | To::SquashesRoot(_)
            | To::Late(Ok(_))
            | To::ReportBad(_)
            | To::Committed(_)
            | To::Confirm(_)
            | To::DescribeMount(_)
            | To::ReportUsers(_)
            | To::ShortenLeases(_) => {}
        }
    }

    fn logged<T>(self, result: &mut Result<Logged<T>, FsError>, translate: impl FnOnce(&mut T)) {
        // A read may wait for a writer, and its inode may leave the subtree meanwhile.
        let subject = self.subject.filter(|_| self.bounds.rights.below.is_some());
        if let Some(Err(error)) = subject.map(|inode| self.bounds.row(inode)) {
            *result = Err(error);
        }
        match result {
            Ok(logged) => {
                if let Some(directory) = &mut logged.quota {
                    self.bounds.outward_quota(directory);
                }
                translate(&mut logged.answer);
            }
            Err(error) => self.bounds.outward_error(error),
        }
    }

    fn events(self, result: &mut Result<Events, FsError>) {
        match result {
            Ok(batch) => batch.events.iter_mut().for_each(|one| self.event(one)),
            Err(error) => self.bounds.outward_error(error),
        }
    }

    fn past(self, answer: &mut SnapshotAnswer) {
        match answer {
            SnapshotAnswer::Snapshots(all) => {
                all.iter_mut().for_each(|one| self.attr(&mut one.attr))
            }
            SnapshotAnswer::Attr(attr) => self.attr(attr),
            SnapshotAnswer::Page(..) | SnapshotAnswer::View(_) | SnapshotAnswer::Bytes(_) => {}
        }
    }

    fn attr(self, attr: &mut Attr) {
        self.bounds.outward(&mut attr.inode);
    }

    fn acquired(self, item: &mut Acquired) {
        self.attr(&mut item.attr);
        item.place
            .iter_mut()
            .for_each(|(parent, _)| self.bounds.outward(parent));
        item.quota
            .iter_mut()
            .for_each(|quota| self.bounds.outward_quota(quota));
    }

    fn taken(self, result: &mut Result<(Logged<Changed>, Taken), FsError>) {
        let mut taken = result.as_mut().ok().and_then(|(_, taken)| taken.take());
        if let Some(viewed) = &mut taken {
            // The file may have left the client's bounds since the rename.
            if let Ok(view) = viewed
                && let Err(error) = self.bounds.admit(&mut view.answer.attr.inode, Need::Read)
            {
                *viewed = Err(error);
            }
            self.logged(viewed, |_| {});
        }
        let mut renamed = result.clone().map(|(renamed, _)| renamed);
        self.change(&mut renamed);
        *result = renamed.map(|renamed| (renamed, taken));
    }

    /// As for a new directory, only an acquisition allows deferred changes.
    fn created(self, result: &mut Result<(Logged<Changed>, bool), FsError>) {
        let mut made = result.clone().map(|(made, _)| made);
        self.change(&mut made);
        *result = made.map(|made| (made, false));
    }

    fn change(self, result: &mut Result<Logged<Changed>, FsError>) {
        // Only clients that acquire their write leases respect these bounds in their predictions.
        if let Ok(logged) = result
            && matches!(&logged.answer, Changed::Made { attr, .. } if attr.kind == FileKind::Directory)
        {
            logged.writes = None;
        }
        // The reply cache answers an old ticket of an open with the file's present content.
        if let Ok(logged) = result
            && let Changed::Opened(view) = &mut logged.answer
            && let Err(error) = self.bounds.admit(&mut view.attr.inode, Need::Read)
        {
            *result = Err(error);
        }
        self.logged(result, |changed| match changed {
            Changed::Made { parent, .. } | Changed::Removed { parent, .. } => self.attr(parent),
            Changed::Renamed {
                parent, new_parent, ..
            } => {
                self.attr(parent);
                self.attr(new_parent);
            }
            Changed::Attr(attr) => self.attr(attr),
            Changed::Opened(view) => self.attr(&mut view.attr),
            // These describe no directory.
            Changed::Placed { .. }
            | Changed::Committed(_)
            | Changed::Done
            | Changed::Ids(_)
            | Changed::Held(_)
            | Changed::Ranged { .. }
            | Changed::Cloned { .. } => {}
        });
    }

    fn event(self, event: &mut Event) {
        match event {
            Event::Recall(recall) => {
                // A lease outlives the move of its directory out of the subtree.
                if !recall.names.is_empty() && !self.bounds.contains(recall.inode) {
                    recall.names.clear();
                    recall.whole = true;
                }
                self.bounds.outward(&mut recall.inode);
            }
            Event::Share(inode, _) | Event::LockContended(inode) => self.bounds.outward(inode),
            Event::Roster(_)
            | Event::SealSoon(_)
            | Event::ForgetAll
            | Event::ReturnSpace
            | Event::Drain { .. } => {}
        }
    }

    /// Drops foreign blocks, as the service drops missing ones. A client reads a dropped block as
    /// durable, so its own blocks must stay, even before their commit.
    fn unsynced(self, ends: &mut Vec<(BlockId, u32)>) {
        let row = self.subject.and_then(|inode| self.bounds.row(inode).ok());
        let Some(row) = row.filter(|_| self.bounds.rights.below.is_some()) else {
            return;
        };
        ends.retain(|(block, _)| match self.bounds.leader.reader.block(*block) {
            Ok(Some(found)) if Some(found.session) != self.session => {
                row.unsynced.iter().any(|(awaited, _)| awaited == block)
            }
            _ => true,
        });
    }

    fn grant(self, grant: &mut SpaceGrant) {
        match grant {
            SpaceGrant::Credit(scope, _) | SpaceGrant::WriteThrough(scope) => {
                if let Some(directory) = &mut scope.quota {
                    self.bounds.outward_quota(directory);
                }
            }
            SpaceGrant::Retry(error) => self.bounds.outward_error(error),
            SpaceGrant::Noted => {}
        }
    }
}
