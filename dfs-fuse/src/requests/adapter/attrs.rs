//! Attribute requests: getattr, statx and setattr.

use super::{
    requester::{Need, OwnerChanges, Requester},
    shared::{Adapter, asked},
};
use crate::{
    caches::{Asks, Invalidator, Step},
    metrics::Verb,
    requests::{attr, caller, replier::AttrReply, retries},
    top,
};
use dfs_client::{Dfs, Error};
use dfs_host::task;
use dfs_proto::{
    attr::{Attr, SetAttr, SetTime},
    error::FsError,
    id::InodeId,
};
use fuser::{Errno, FileHandle, INodeNo, ReplyAttr, Request};
use tokio::time::Instant;

fn ownership(attr: &Attr) -> (u32, u32, u16) {
    (attr.uid, attr.gid, attr.mode)
}

impl Adapter {
    /// Answers getattr or statx, from the cache if possible. `for_size` says that a read or a seek asks.
    pub(super) fn get_attributes(&self, inode: INodeNo, for_size: bool, mut reply: impl AttrReply) {
        if self.past.has(inode) {
            return self.past.get_attributes(inode, reply);
        }
        let asked = asked(Verb::Getattr, inode);
        let looking = self.invalidator.looks(asked.inode, Asks::Attributes);
        // sendfile and splice never ask, and rely on the size from a stat.
        let for_size = for_size || self.dfs.is_open_and_changing(asked.inode);
        // A raise can wait for the read that waits for a visitor.
        let is_visit = self
            .invalidator
            .places()
            .visitors
            .contains(&retries::thread());
        let for_size = for_size && !is_visit;
        let is_news = |attr: Attr| !self.invalidator.has_size(asked.inode, attr.size);
        let step = self
            .invalidator
            .places()
            .step(retries::thread(), asked.inode);
        if !self.follower.is_due(asked.inode, &step)
            && (!for_size || !self.dfs.try_getattr(asked.inode).is_none_or(is_news))
        {
            match self.replier.try_attributes(reply, asked.inode) {
                Some(unused) => reply = unused,
                None => return self.answers.metrics.hit(asked),
            }
        }
        let only_checks = self.only_checks(asked.inode, &step);
        if only_checks {
            match self.replier.try_permissions(reply, asked.inode) {
                Some(unused) => reply = unused,
                None => return self.answers.metrics.hit(asked),
            }
        }
        let before = self.dfs.last_known(asked.inode).as_ref().map(ownership);
        let has_changed = move |attr: &Attr| before.is_some_and(|before| before != ownership(attr));
        let (root, follower) = (self.root.clone(), self.follower.clone());
        let (dfs, invalidator) = (self.dfs.clone(), self.invalidator.clone());
        let work = async move {
            let mut attr = root.getattr(asked.inode).await?;
            if only_checks && dfs.is_hot(asked.inode) {
                lease_permissions(dfs.clone(), asked.inode);
            }
            if follower.is_due(asked.inode, &step) {
                Box::pin(follower.prepare(asked.inode, step)).await;
            }
            // A path restarts only once, so no delayed invalidation may overtake its second check.
            let may_restart = has_changed(&attr) && caller::is_walking();
            if (for_size || may_restart) && Box::pin(dfs.catch_up()).await {
                attr = Box::pin(root.getattr(asked.inode)).await?;
            }
            let is_padded = !is_visit && invalidator.exposes_padding(asked.inode, attr.size);
            if is_padded {
                // This overtakes the reply, which therefore needs a raise.
                Box::pin(invalidator.drop_padding(asked.inode, attr.size, || false)).await;
            }
            if for_size || is_padded {
                let newest = || dfs.cache_grant().size(asked.inode);
                invalidator.raise_size(&looking, newest).await;
            }
            Ok((attr, looking))
        };
        let (replier, root, since) = (self.replier.clone(), self.root.clone(), Instant::now());
        self.answers
            .later(asked, reply, work, move |reply, (attr, looking)| {
                // The kernel would discard the reply, and check the former owner. ESTALE restarts the path.
                let restarts = has_changed(&attr)
                    && (looking.is_overtaken() || root.has_recalled(asked.inode, since))
                    && caller::is_walking();
                match restarts {
                    true => reply.refuse(Errno::ESTALE),
                    false => replier.looked_up(reply, attr),
                }
                drop(looking);
            });
    }

    /// Whether the current request needs only the permissions of a hot directory.
    fn only_checks(&self, inode: InodeId, step: &Step) -> bool {
        self.dfs.is_hot(inode) && !self.follower.is_due(inode, step) && caller::only_checks()
    }

    /// Returns the caller if its change of the file's data or owner must clear set-group-id here.
    pub(super) fn outsider(&self, request: &Request, inode: INodeNo) -> Option<Box<Outsider>> {
        let (requester, inode) = (Requester::of(request), top::inode(inode));
        requester.clears_set_group(&self.dfs.last_known(inode)?)?;
        Some(Box::new(Outsider {
            requester,
            inode,
            dfs: self.dfs.clone(),
            invalidator: self.invalidator.clone(),
        }))
    }

    /// Changes attributes, after checking the caller against the current owner.
    pub(super) fn set_attributes(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: Option<FileHandle>,
        set: SetAttr,
        reply: ReplyAttr,
    ) {
        let asked = asked(Verb::Setattr, inode);
        if attr::is_nudge(&set) {
            let dfs = self.dfs.clone();
            let work = async move {
                match (dfs.getattr(asked.inode).await, dfs.last_known(asked.inode)) {
                    (Err(Error::Refused(FsError::Stale(_))), Some(known)) => {
                        Ok(Attr { links: 0, ..known })
                    }
                    (found, _) => found,
                }
            };
            return self.attributes_later(asked, reply, work);
        }
        let withheld = set.size.map(|_| self.invalidator.resizes(asked.inode));
        // A handle of an expired session must not truncate newer data.
        let cut = handle.filter(|_| set.size.is_some());
        let cut = cut.and_then(|handle| self.files.get(handle));
        let (dfs, resizing) = (self.dfs.clone(), set.size.map(|_| self.invalidator.clone()));
        // The kernel has checked its cached owner only, which may be stale.
        let explicit = |time: &Option<SetTime>| matches!(time, Some(SetTime::At(_)));
        let owners = OwnerChanges {
            mode: set.mode,
            owner: set.uid.or(set.gid).is_some(),
            times: explicit(&set.atime) || explicit(&set.mtime),
        };
        let (requester, squash) = (Requester::of(request), self.squash());
        // The kernel announces a write or fallocate that drops privileges with an empty setattr.
        let kills = set.kill_privileges && set.mode.is_none();
        let outsider = kills.then(|| self.outsider(request, inode)).flatten();
        let work = async move {
            if cut.is_none() {
                squash.check(asked.inode, Need::Set(&set)).await?;
            }
            if cut.is_none() && set.size.is_some() {
                dfs.check_not_running(asked.inode).await?;
            }
            if owners.is_any() && !requester.is_root() {
                let known = dfs.getattr_of_open(asked.inode).await?;
                if !requester.may_change(&known, &owners) {
                    return Err(FsError::NotPermitted.into());
                }
            }
            clear_set_group(outsider).await?;
            let changed = match cut {
                Some(held) => held.file.setattr(set).await,
                None => dfs.setattr(asked.inode, set).await,
            };
            if let Some(invalidator) = resizing {
                let size = changed.as_ref().map_or(0, |attr| attr.size);
                Box::pin(invalidator.drop_padding(asked.inode, size, || true)).await;
                invalidator.follow_sizes().await;
            }
            changed
        };
        let replier = self.replier.clone();
        self.answers.later(asked, reply, work, move |reply, attr| {
            drop(withheld);
            replier.attributes(reply, attr);
        });
    }
}

/// Leases a hot directory's permissions for the next check, which the present one need not await.
fn lease_permissions(dfs: Dfs, directory: InodeId) {
    task::spawn(async move { drop(dfs.hot_acl(directory).await) });
}

/// A caller that is not in the group of a set-group-id file.
pub(super) struct Outsider {
    requester: Requester,
    inode: InodeId,
    dfs: Dfs,
    invalidator: Invalidator,
}

/// Clears set-group-id before an outsider's change, if the current attributes still require that.
pub(super) async fn clear_set_group(outsider: Option<Box<Outsider>>) -> Result<(), Error> {
    let Some(outsider) = outsider else {
        return Ok(());
    };
    // The box keeps this rare case from enlarging the task of every write and open.
    let clearing = Box::pin(async move {
        let known = outsider.dfs.getattr_of_open(outsider.inode).await?;
        if let Some(set) = outsider.requester.clears_set_group(&known) {
            outsider.dfs.setattr(outsider.inode, set).await?;
            outsider.invalidator.attributes(outsider.inode);
        }
        Ok(())
    });
    clearing.await
}
