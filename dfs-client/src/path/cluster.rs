//! The directories of a cluster, with the permission checks that the kernel makes for a mount.

use super::{
    session::Session,
    tree::{Directory, Draft, Inode, Source, Stat, Update, draft_name, unless},
};
use crate::{
    error::Error,
    file::Seek,
    fs::{handle::OpenFile, open::Opened},
};
use bytes::Bytes;
use dfs_proto::{
    attr::{AclKind, Attr, FileKind, SetAttr, SetTime},
    change::{Make, Remover, RenameMode, XattrMode},
    error::FsError,
    id::InodeId,
    name::Name,
    service::User,
    view::Entry,
};
use nix::errno::Errno;
use std::{
    any::Any,
    io::{ErrorKind, Result},
    ops::Range,
    sync::Arc,
};

/// The bit of a directory's mode that reserves each entry for its owner.
const STICKY: u16 = 0o1000;

/// The most attempts of a call whose file is replaced each time.
pub const ATTEMPTS_MAX: u32 = 30;

/// An inode of a cluster.
#[derive(Clone)]
pub struct Remote {
    pub(super) session: Arc<Session>,
    pub(super) inode: InodeId,
    /// An open file knows its attributes without the master.
    file: Option<Arc<OpenFile>>,
}

impl Remote {
    pub fn root(session: Arc<Session>) -> Remote {
        let (inode, file) = (InodeId::ROOT, None);
        Remote {
            session,
            inode,
            file,
        }
    }

    pub(super) fn other(&self, inode: InodeId, file: Option<&Arc<OpenFile>>) -> Remote {
        let (session, file) = (self.session.clone(), file.cloned());
        Remote {
            session,
            inode,
            file,
        }
    }

    /// Waits for a call that has reached this inode by its path. The inode's removal then counts as an absent name.
    pub(super) fn wait<T>(
        &self,
        call: impl Future<Output = std::result::Result<T, Error>>,
    ) -> Result<T> {
        self.session.wait(async {
            call.await.map_err(|error| match error {
                Error::Refused(FsError::Stale(inode))
                    if inode == self.inode && self.file.is_none() =>
                {
                    FsError::NotFound.into()
                }
                error => error,
            })
        })
    }

    pub(super) fn attr(&self) -> Result<Attr> {
        let at = &self.session;
        if let Some(past) = at.past.get() {
            return past.attr(self.inode);
        }
        let known = self.file.as_ref().map(|file| file.attr());
        known
            .or_else(|| at.dfs.try_getattr(self.inode))
            .map_or_else(|| self.wait(at.dfs.getattr(self.inode)), Ok)
    }

    fn acl_of(&self, attr: &Attr) -> Result<Bytes> {
        let at = &self.session;
        let found = match attr.acls.access {
            true => self.wait(at.dfs.acl(attr.inode, AclKind::Access))?,
            false => None,
        };
        Ok(found.map(|found| found.bytes).unwrap_or_default())
    }

    pub(super) fn is_owner(&self, attr: &Attr) -> bool {
        [0, attr.uid].contains(&self.session.user.uid)
    }

    pub(super) fn require(&self, wanted: u16, attr: &Attr) -> Result<()> {
        if let Err(refusal) = self.session.check_present() {
            // The master checks each read of a snapshot.
            return (wanted & User::WRITE == 0).then_some(()).ok_or(refusal);
        }
        let acl = match self.is_owner(attr) {
            true => Bytes::new(),
            false => self.acl_of(attr)?,
        };
        let may = self
            .session
            .user
            .may(wanted, (attr.uid, attr.gid, attr.mode), &acl);
        if !may && wanted & User::WRITE != 0 {
            // As in the kernel, a read-only client gets that reason first.
            let at = &self.session;
            at.wait(at.dfs.check_writable(attr.inode))?;
        }
        may.then_some(()).ok_or(Errno::EACCES.into())
    }

    pub(super) fn lookup(&self, name: &Name) -> Result<Attr> {
        let at = &self.session;
        if let Some(past) = at.past.get() {
            return past.lookup(at, self.inode, name);
        }
        self.require(User::SEARCH, &self.attr()?)?;
        match at.dfs.try_lookup(self.inode, name) {
            Some(found) => Ok(found?),
            None => self.wait(at.dfs.lookup(self.inode, name)),
        }
    }

    /// Fails unless the caller may create, replace or remove this name.
    pub(super) fn check_change(&self, name: &Name) -> Result<()> {
        let directory = self.attr()?;
        self.require(User::WRITE | User::SEARCH, &directory)?;
        let present = || unless(ErrorKind::NotFound, self.lookup(name));
        let is_guarded = directory.mode & STICKY != 0 && !self.is_owner(&directory);
        if is_guarded && present()?.is_some_and(|entry| !self.is_owner(&entry)) {
            return Err(Errno::EPERM.into());
        }
        Ok(())
    }

    /// Whether the caller may replace this name. A user who may not can often still write its file.
    pub(super) fn may_change(&self, name: &Name) -> Result<bool> {
        unless(ErrorKind::PermissionDenied, self.check_change(name)).map(|may| may.is_some())
    }

    pub(super) fn entries(&self) -> Result<Vec<Entry>> {
        if let Some(past) = self.session.past.get() {
            return past.entries(&self.session, self.inode);
        }
        self.require(User::READ, &self.attr()?)?;
        let (at, mut entries, mut after) = (&self.session, Vec::new(), Some(0));
        while let Some(cookie) = after {
            let page = self.wait(at.dfs.readdir(self.inode, cookie, u32::MAX, true))?;
            after = page
                .entries
                .last()
                .filter(|_| !page.complete)
                .map(|last| last.cookie);
            entries.extend(page.entries);
        }
        Ok(entries)
    }

    pub(super) fn open_to_read(&self, name: &Name) -> Result<Opened> {
        let at = &self.session;
        let open = |attr: Attr| {
            at.wait(async {
                loop {
                    match at.dfs.open_to_read(attr.inode).await {
                        // A pause has ended the session during this open, which changes nothing.
                        Err(Error::SessionLost) => {}
                        opened => return opened,
                    }
                }
            })
        };
        let opened = match unless(ErrorKind::StaleNetworkFileHandle, open(self.lookup(name)?))? {
            Some(opened) => opened,
            // Another client has just replaced the file.
            None => {
                let (attr, _pin) = self.wait(at.dfs.lookup_pinned(self.inode, name))?;
                open(attr)?
            }
        };
        self.require(User::READ, &opened.attr)?;
        at.dfs.accessed(opened.attr.inode);
        Ok(opened)
    }

    /// Names an unnamed file, in place of any other.
    pub(super) fn link_over(&self, file: &Remote, name: &Name) -> Result<()> {
        let is_free = unless(ErrorKind::NotFound, self.lookup(name))?.is_none();
        if is_free && unless(ErrorKind::AlreadyExists, self.link(file, name))?.is_some() {
            return Ok(());
        }
        self.check_change(name)?;
        let (at, temporary, mode) = (&self.session, draft_name(), RenameMode::Unnamed(file.inode));
        let replaced = self.wait(
            at.dfs
                .rename(self.inode, &temporary, self.inode, name, mode),
        );
        if unless(ErrorKind::InvalidInput, replaced)?.is_some() {
            return Ok(());
        }
        // A master of 0.6.0 needs two steps.
        self.link(file, &temporary)?;
        let renamed = self.rename(&temporary, name);
        renamed.inspect_err(|_| drop(self.remove(&temporary, FileKind::File)))
    }

    pub(super) fn remove_by(&self, name: &Name, kind: FileKind, remover: &Remover) -> Result<()> {
        self.check_change(name)?;
        let at = &self.session;
        let remover = (!name.is_draft()).then(|| remover.clone());
        match kind {
            FileKind::Directory => self.wait(at.dfs.rmdir_by(self.inode, name, remover)),
            _ => self.wait(at.dfs.unlink_by(self.inode, name, remover)),
        }
        .map(drop)
    }

    pub(super) fn stat_of(&self, attr: &Attr) -> Stat {
        Stat {
            // Each cluster has one session.
            device: self.session.remover.command,
            inode: attr.inode.0,
            links: attr.links.into(),
            rdev: attr.rdev,
            kind: attr.kind,
            mode: attr.mode,
            uid: attr.uid,
            gid: attr.gid,
            size: attr.size,
            stored: attr.stored,
            times: [attr.atime, attr.mtime],
        }
    }
}

/// Repeats a call while other programs replace its file, and fails if they never pause.
pub(super) fn again_if_stale<T>(mut call: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        if let Some(result) = unless(ErrorKind::StaleNetworkFileHandle, call())? {
            return Ok(result);
        }
    }
    call()
}

pub(super) fn permitted(may: bool) -> Result<()> {
    may.then_some(()).ok_or(Errno::EPERM.into())
}

impl Inode for Remote {
    fn stat(&self) -> Result<Stat> {
        Ok(self.stat_of(&self.attr()?))
    }

    fn update(&self, update: &Update) -> Result<Stat> {
        self.session.check_present()?;
        let (at, attr) = (&self.session, self.attr()?);
        let set = SetAttr {
            size: update.size,
            uid: update.uid,
            gid: update.gid,
            mode: update.mode,
            atime: update.times.map(|[atime, _]| SetTime::At(atime)),
            mtime: update.times.map(|[_, mtime]| SetTime::At(mtime)),
            kill_privileges: false,
        };
        if set == SetAttr::default() {
            return Ok(self.stat_of(&attr));
        }
        let keeps_owner = set.uid.is_none() && set.gid.is_none_or(|gid| at.user.is_in(gid));
        permitted(at.user.uid == 0 || self.is_owner(&attr) && keeps_owner)?;
        Ok(self.stat_of(&self.wait(at.dfs.setattr(self.inode, set))?))
    }

    fn xattr_names(&self) -> Result<Vec<Bytes>> {
        let at = &self.session;
        let mut names = match self.attr()?.xattrs {
            0 => Vec::new(),
            _ => self.wait(at.dfs.listxattr(self.inode))?,
        };
        names.retain(|name| at.user.uid == 0 || !name.starts_with(b"trusted."));
        Ok(names)
    }

    fn xattr(&self, name: &[u8]) -> Result<Option<Bytes>> {
        let (at, attr) = (&self.session, self.attr()?);
        match AclKind::of(name) {
            Some(kind) if !attr.acls.has(kind) => return Ok(None),
            None if name.starts_with(b"user.") => self.require(User::READ, &attr)?,
            _ => {}
        }
        self.wait(async {
            match at
                .dfs
                .getxattr(self.inode, Bytes::copy_from_slice(name))
                .await
            {
                Err(Error::Refused(FsError::NoAttribute)) => Ok(None),
                value => value.map(Some),
            }
        })
    }

    fn set_xattr(&self, name: &[u8], value: Option<&Bytes>) -> Result<()> {
        self.session.check_present()?;
        let (at, attr, acl) = (&self.session, self.attr()?, AclKind::of(name));
        let is_for_owners = acl.is_some() || name.starts_with(b"user.");
        permitted(at.user.uid == 0 || self.is_owner(&attr) && is_for_owners)?;
        let name = Bytes::copy_from_slice(name);
        match value.cloned() {
            Some(value) => at.wait(
                at.dfs
                    .setxattr(self.inode, name, value, XattrMode::Any, false),
            ),
            None if acl.is_some_and(|kind| !attr.acls.has(kind)) => Ok(()),
            None => at.wait(at.dfs.removexattr(self.inode, name)),
        }
    }
}

impl Directory for Remote {
    fn list(&self) -> Result<Vec<(Name, FileKind)>> {
        let entries = self.entries()?.into_iter();
        Ok(entries.map(|entry| (entry.name, entry.kind)).collect())
    }

    fn find(&self, name: &Name) -> Result<Stat> {
        Ok(self.stat_of(&self.lookup(name)?))
    }

    fn inode(&self, name: &Name) -> Result<Box<dyn Inode>> {
        Ok(Box::new(self.other(self.lookup(name)?.inode, None)))
    }

    fn check_writable(&self, name: &Name) -> Result<()> {
        let attr = self.lookup(name)?;
        let file = self.other(attr.inode, None);
        file.require(User::WRITE, &attr)?;
        file.wait(self.session.dfs.check_writable(attr.inode))
    }

    fn enter(&self, name: &Name) -> Result<Arc<dyn Directory>> {
        let Attr { inode, kind, .. } = self.lookup(name)?;
        match kind {
            FileKind::Directory => Ok(Arc::new(self.other(inode, None))),
            _ => Err(Errno::ENOTDIR.into()),
        }
    }

    fn open(&self, name: &Name) -> Result<Box<dyn Source>> {
        let opened = self.open_to_read(name)?;
        Ok(Box::new(Input {
            inode: self.other(opened.attr.inode, Some(&opened.file)),
            stat: self.stat_of(&opened.attr),
            file: opened.file,
        }))
    }

    fn read_link(&self, name: &Name) -> Result<Bytes> {
        let at = &self.session;
        if let Some(past) = at.past.get() {
            let link = past.open(at, self.inode, name)?;
            return at.wait(link.read(0, u32::MAX));
        }
        again_if_stale(|| at.wait(at.dfs.readlink(self.lookup(name)?.inode)))
    }

    fn make(&self, name: &Name, what: &Make, mode: u16) -> Result<()> {
        self.check_change(name)?;
        let at = &self.session;
        permitted(at.user.uid == 0 || !matches!(what, Make::CharDevice(_) | Make::BlockDevice(_)))?;
        self.wait(at.dfs.make(self.inode, name, what.clone(), mode, at.caller))
            .map(drop)
    }

    fn link(&self, inode: &dyn Inode, name: &Name) -> Result<()> {
        self.check_change(name)?;
        let (at, file) = (&self.session, (inode as &dyn Any).downcast_ref::<Remote>());
        self.wait(
            at.dfs
                .link(file.ok_or(Errno::EXDEV)?.inode, self.inode, name),
        )
        .map(drop)
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn draft(&self, mode: u16, is_brief: bool) -> Result<Box<dyn Draft + '_>> {
        self.require(User::WRITE | User::SEARCH, &self.attr()?)?;
        // An unnamed file costs three round trips, while write-behind covers a named one.
        let (at, parent, name) = (&self.session, self, is_brief.then(draft_name));
        let (_, file) = match &name {
            Some(name) => self.wait(at.dfs.create(self.inode, name, mode, at.caller))?,
            None => self.wait(at.dfs.create_unnamed(self.inode, mode, at.caller))?,
        };
        let inode = self.other(file.inode(), Some(&file));
        Ok(Box::new(Output {
            parent,
            inode,
            file,
            name,
        }))
    }

    fn rename(&self, from: &Name, to: &Name) -> Result<()> {
        self.check_change(to)?;
        let at = &self.session;
        self.wait(
            at.dfs
                .rename(self.inode, from, self.inode, to, RenameMode::Replace),
        )
    }

    fn remove(&self, name: &Name, kind: FileKind) -> Result<()> {
        self.remove_by(name, kind, &self.session.remover)
    }
}

struct Input {
    inode: Remote,
    file: Arc<OpenFile>,
    stat: Stat,
}

impl Source for Input {
    fn stat(&self) -> Stat {
        self.stat
    }

    fn inode(&self) -> &dyn Inode {
        &self.inode
    }

    fn size(&self) -> Result<u64> {
        Ok(self.file.attr().size)
    }

    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        let seek = |offset, what| self.inode.session.wait(self.file.seek(offset, what));
        let Some(start) = seek(offset, Seek::Data)? else {
            return Ok(None);
        };
        Ok(seek(start, Seek::Hole)?.map(|end| start..end))
    }

    fn read(&mut self, offset: u64, len: u32) -> Result<Bytes> {
        self.inode.session.wait(self.file.read(offset, len))
    }
}

struct Output<'a> {
    parent: &'a Remote,
    inode: Remote,
    file: Arc<OpenFile>,
    /// The temporary name, if the file has one.
    name: Option<Name>,
}

impl Draft for Output<'_> {
    fn inode(&self) -> &dyn Inode {
        &self.inode
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.parent
            .session
            .wait(self.file.write(Some(offset), bytes, false))
            .map(drop)
    }

    /// A brief draft is synced with all others at the end, or by the rename that replaces a file (D3).
    fn complete(&self, settle: &dyn Fn() -> Result<()>, _: bool) -> Result<()> {
        match self.name {
            Some(_) => self.parent.session.wait(self.file.flush())?,
            None => self.parent.session.wait(self.file.fsync())?,
        }
        settle()
    }

    fn publish(&mut self, name: &Name) -> Result<()> {
        let parent = self.parent;
        match &self.name {
            Some(temporary) => parent.rename(temporary, name)?,
            None => parent.link_over(&self.inode, name)?,
        }
        self.name = None;
        Ok(())
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // The copy has failed already.
            let _ = self.parent.remove(name, FileKind::File);
        }
    }
}
