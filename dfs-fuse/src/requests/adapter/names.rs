//! Namespace requests: lookup, mknod, mkdir, symlink, link, rename, unlink and rmdir.

mod directories;
mod retry;

use super::{
    requester::Need,
    shared::{Adapter, asked, caller, done, named},
};
use crate::{
    metrics::Verb,
    requests::{answer::Request as Asked, attr},
    top,
};
use dfs_client::{Dfs, Error, Naming, OpenFile, absence};
use dfs_proto::{
    attr::Attr,
    change::{Caller, Make, Remover, RenameMode},
    id::InodeId,
    name::Name,
};
use fuser::{Errno, INodeNo, Owner, RenameFlags, ReplyAttr, ReplyEmpty, ReplyEntry};
use retry::Lookup;
use std::{ffi::OsStr, future::Future, os::unix::ffi::OsStrExt, sync::Arc};

impl Adapter {
    /// Looks up a name, and replies with a positive or negative entry.
    pub(super) fn look_up(&self, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name.as_bytes() {
            b"." | b".." if self.past.has(parent) => return reply.error(Errno::ESTALE),
            b"." => return self.look_up_id(parent, false, reply),
            b".." => return self.look_up_id(parent, true, reply),
            _ => {}
        }
        let Some((name, reply)) = named(name, reply) else {
            return;
        };
        if self.past.has(parent) {
            return self.past.look_up(parent, name, reply);
        }
        let asked = asked(Verb::Lookup, parent);
        if let Some(is_shown) = self.past.shows_snapdir(asked.inode, &name) {
            return self.look_up_snapdir(asked, name, is_shown, reply);
        }
        let detour = self.answers.detours.wait(&self.dfs);
        if detour.is_some() || self.answers.retries.is_running() {
            return self.look_up_again(asked, name, detour, reply);
        }
        let Some(reply) = self.replier.try_entry(reply, (asked.inode, &name)) else {
            return self.answers.metrics.hit(asked);
        };
        let (dfs, replier) = (self.dfs.clone(), self.replier.clone());
        let looked_up = name.clone();
        let refusal = self.refusal_in(asked.inode);
        let work =
            async move { absence(dfs.lookup(asked.inode, &looked_up).await).map_err(refusal) };
        let respond = move |Lookup(reply), found| replier.entry(reply, (asked.inode, &name), found);
        self.answers.later(asked, Lookup(reply), work, respond);
    }

    /// Looks up `.snapshot`. A real entry of that name wins.
    fn look_up_snapdir(&self, asked: Asked, name: Name, is_shown: bool, reply: ReplyEntry) {
        let (finding, past, replier) = (self.past.clone(), self.past.clone(), self.replier.clone());
        let work = async move {
            Ok((
                finding.find_snapdir(asked.inode, &name, is_shown).await?,
                name,
            ))
        };
        self.answers.later(
            asked,
            reply,
            work,
            move |reply, (found, name)| match found {
                Ok(snapdir) => past.enter(reply, snapdir),
                // Another user may find it, so the kernel must not cache the absence.
                Err(None) => reply.error(Errno::ENOENT),
                Err(real) => replier.entry(reply, (asked.inode, &name), real),
            },
        );
    }

    /// Looks up an inode by id, or its parent if `above` is set. The kernel needs this for
    /// open_by_handle_at(2) on an inode that it has evicted.
    fn look_up_id(&self, inode: INodeNo, above: bool, reply: ReplyEntry) {
        let asked = asked(Verb::LookupById, inode);
        let (dfs, replier) = (self.dfs.clone(), self.replier.clone());
        let work = async move {
            match above {
                true => dfs.getattr(dfs.parent(asked.inode).await?).await,
                false => dfs.getattr(asked.inode).await,
            }
        };
        let respond = move |reply, attr| replier.found(reply, attr);
        self.answers.later(asked, reply, work, respond);
    }

    /// Replies with the attributes that `work` returns.
    pub(super) fn attributes_later(
        &self,
        asked: Asked,
        reply: ReplyAttr,
        work: impl Future<Output = Result<Attr, Error>> + Send + 'static,
    ) {
        let replier = self.replier.clone();
        let respond = move |reply, attr| replier.attributes(reply, attr);
        self.answers.later(asked, reply, work, respond);
    }

    /// Answers a getattr after the wait of a repeated change. Returns the reply of any other caller.
    pub(super) fn delay_attributes(&self, inode: INodeNo, reply: ReplyAttr) -> Option<ReplyAttr> {
        let detour = self.answers.detours.wait(&self.dfs);
        let Some(detour) = detour.filter(|_| !self.past.has(inode)) else {
            return Some(reply);
        };
        let (asked, root) = (asked(Verb::Getattr, inode), self.root.clone());
        self.attributes_later(asked, reply, async move {
            detour.await;
            root.getattr(asked.inode).await
        });
        None
    }

    /// Returns a callback that hides a removed name from the directory's open listings.
    fn hide_from_listings(&self, parent: InodeId, name: Name) -> impl FnOnce() + Send + 'static {
        let directories = self.directories.clone();
        move || {
            directories.each(|directory| {
                if directory.inode == parent {
                    directory.window().remove(&name);
                }
            });
        }
    }

    /// Returns a callback that invalidates open listings after a rename. A buffered name may now
    /// refer to another inode.
    fn invalidate_listings(&self, parents: [InodeId; 2]) -> impl FnOnce() + Send + 'static {
        let directories = self.directories.clone();
        move || {
            directories.each(|directory| {
                if parents.contains(&directory.inode) {
                    directory.window().forget();
                }
            });
        }
    }

    /// Creates an inode under a name.
    pub(super) fn make(
        &self,
        asked: Asked,
        name: &OsStr,
        what: Make,
        mode: u32,
        caller: Caller,
        reply: ReplyEntry,
    ) {
        let Some((name, reply)) = named(name, reply) else {
            return;
        };
        let (dfs, replier) = (self.dfs.clone(), self.replier.clone());
        let (mode, made) = (attr::permissions(mode), name.clone());
        let squash = self.squash();
        // The kernel does not repeat the bind(2) of a socket.
        let naming = Naming::of(asked.inode, (what != Make::Socket).then_some(&name));
        let work = async move {
            squash.check(asked.inode, Need::Create).await?;
            dfs.make(asked.inode, &made, what, mode, caller).await
        };
        let attempt = self.attempt(asked, naming);
        self.change_later(attempt, reply, work, move |reply, attr| {
            replier.entry(reply, (asked.inode, &name), Some(attr));
        });
    }

    /// Returns the file under a name, if the mount may pin it before removing the name.
    fn pinnable(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        let inode = self.dfs.last_named(parent, name);
        inode.filter(|inode| self.replier.references.is_only_at(*inode, (parent, name)))
    }

    /// Removes an empty directory for [`Verb::Rmdir`], and else unlinks a non-directory.
    pub(super) fn remove_name(
        &self,
        asked: Asked,
        name: &OsStr,
        remover: Option<Remover>,
        reply: ReplyEmpty,
    ) {
        let Some((name, reply)) = named(name, reply) else {
            return;
        };
        let (dfs, is_rmdir) = (self.dfs.clone(), asked.verb == Verb::Rmdir);
        let forget = self.hide_from_listings(asked.inode, name.clone());
        let target = (!is_rmdir).then(|| self.pinnable(asked.inode, &name));
        let references = self.replier.references.clone();
        let (removers, clock) = (self.removers.clone(), self.reader.clock.clone());
        let command = remover.as_ref().map(|remover| remover.command);
        let finish = move || {
            forget();
            if let Some(command) = command {
                removers.note_active(command, clock.monotonic());
            }
        };
        let squash = self.squash();
        let work = async move {
            squash.check(asked.inode, Need::Remove(&name)).await?;
            let Some(target) = target else {
                let removed = dfs.rmdir_by(asked.inode, &name, remover).await;
                return removed.map(|_| finish());
            };
            // Opening every file only to pin it would double the cost of an unlink.
            let pin = match target {
                Some(inode) if !references.was_renamed(inode) => dfs.try_pin(inode),
                _ => pin(&dfs, target).await?,
            };
            dfs.unlink_by(asked.inode, &name, remover).await?;
            references.keep(pin);
            finish();
            Ok(())
        };
        self.answers.later(asked, reply, work, done);
    }

    /// Renames an entry.
    pub(super) fn rename_name(
        &self,
        from: (INodeNo, &OsStr),
        to: (INodeNo, &OsStr),
        (flags, owner): (RenameFlags, Option<Owner>),
        reply: ReplyEmpty,
    ) {
        let (parent, name) = from;
        let (new_parent, new_name) = to;
        let mode = if flags.is_empty() {
            RenameMode::Replace
        } else if flags == RenameFlags::RENAME_NOREPLACE {
            RenameMode::NoReplace
        } else if flags == RenameFlags::RENAME_EXCHANGE {
            RenameMode::Exchange
        } else if let Some(owner) = owner
            && flags - RenameFlags::RENAME_NOREPLACE == RenameFlags::RENAME_WHITEOUT
        {
            RenameMode::Whiteout {
                replaces: flags == RenameFlags::RENAME_WHITEOUT,
                caller: caller(owner, 0),
            }
        } else {
            return reply.error(Errno::EINVAL);
        };
        let Some((name, reply)) = named(name, reply) else {
            return;
        };
        let Some((new_name, reply)) = named(new_name, reply) else {
            return;
        };
        let (asked, to) = (asked(Verb::Rename, parent), top::inode(new_parent));
        let invalidate_listings = self.invalidate_listings([asked.inode, to]);
        let (dfs, squash) = (self.dfs.clone(), self.squash());
        let (replier, moved) = (self.replier.clone(), new_name.clone());
        let exchanges = mode == RenameMode::Exchange;
        let left = name.clone();
        let source = dfs.last_named(asked.inode, &name);
        let record = dfs.record_rename(asked.inode, &name);
        let target = self.pinnable(to, &new_name);
        let references = replier.references.clone();
        let renaming = (asked.inode != to).then(|| self.follower.renaming.clone());
        let invalidator = self.invalidator.clone();
        let mut naming = Naming::of(asked.inode, Some(&name));
        naming.names.push((to, new_name.clone()));
        let work = async move {
            let _renaming = renaming;
            let back = if exchanges { asked.inode } else { to };
            squash.check(asked.inode, Need::Move(&name, to)).await?;
            squash.check(to, Need::Move(&new_name, back)).await?;
            let pin = pin(&dfs, target.filter(|_| mode == RenameMode::Replace)).await?;
            dfs.rename(asked.inode, &name, to, &new_name, mode).await?;
            references.keep(pin);
            if let Some(source) = source {
                references.moved(source, (asked.inode, &name), (to, &new_name));
            }
            if let Some(target) = target.filter(|_| exchanges) {
                references.moved(target, (to, &new_name), (asked.inode, &name));
            }
            let from = (asked.inode, name);
            invalidator.places().rename(from, (to, new_name), exchanges);
            invalidate_listings();
            Ok(())
        };
        self.change_later(
            self.attempt(asked, naming),
            reply,
            work,
            move |reply, ()| {
                replier.moved(reply, (to, &moved), (asked.inode, &left), exchanges);
                drop(record);
            },
        );
    }

    /// Creates a hard link.
    pub(super) fn link_name(
        &self,
        inode: INodeNo,
        new_parent: INodeNo,
        new_name: &OsStr,
        reply: ReplyEntry,
    ) {
        let Some((name, reply)) = named(new_name, reply) else {
            return;
        };
        let (asked, parent) = (asked(Verb::Link, inode), top::inode(new_parent));
        let (dfs, replier) = (self.dfs.clone(), self.replier.clone());
        let (linked, squash) = (name.clone(), self.squash());
        let work = async move {
            squash.check(asked.inode, Need::Link).await?;
            squash.check(parent, Need::Create).await?;
            dfs.link(asked.inode, parent, &linked).await
        };
        let naming = Naming {
            linked: Some(asked.inode),
            ..Naming::of(parent, Some(&name))
        };
        let attempt = self.attempt(asked, naming);
        self.change_later(attempt, reply, work, move |reply, attr| {
            replier.entry(reply, (parent, &name), Some(attr));
        });
    }
}

/// Pins a file before its name is removed. A refusal is not an error: the file may be gone already.
async fn pin(dfs: &Dfs, target: Option<InodeId>) -> Result<Option<Arc<OpenFile>>, Error> {
    let Some(target) = target else {
        return Ok(None);
    };
    match dfs.pin(target).await {
        Err(Error::Refused(_)) => Ok(None),
        pinned => pinned.map(Some),
    }
}

/// Maps the mode and device number of mknod(2) to an inode kind; `None` for an invalid type.
pub(super) fn special(mode: u32, rdev: u32) -> Option<Make> {
    Some(match mode & libc::S_IFMT {
        libc::S_IFREG => Make::File { open: false },
        libc::S_IFIFO => Make::Fifo,
        libc::S_IFSOCK => Make::Socket,
        libc::S_IFCHR => Make::CharDevice(rdev),
        libc::S_IFBLK => Make::BlockDevice(rdev),
        _ => return None,
    })
}
