//! Gives a copy its owner, extended attributes, permissions and times.
//!
//! Each step starts from the result of the last, because the caller or the target may be unable to keep an
//! owner or an ACL. The permissions then narrow, so a copy is never open to more users than its source.

use super::job::{Job, cannot};
use crate::shared::text::printable;
use bytes::Bytes;
use dfs_client::tree::{
    Inode, Rights, Stat, Update, acl_of, for_anyone, give, is_refusal, set_rights,
};
use dfs_proto::{
    attr::{AclKind, FileKind, SET_GROUP, SET_USER, XattrClass},
    service::User,
};
use std::io::{Error, Result};

/// The attributes that a copy takes from its source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    Nothing,
    /// The mode with its ACL, and the times: `-r` and `-p`.
    Modes,
    /// `-a`.
    All,
}

/// The attributes of a source, or of a file that a copy replaces.
pub(super) struct Model {
    pub(super) stat: Stat,
    pub(super) rights: Rights,
    /// The extended attributes other than the access ACL.
    xattrs: Vec<(Bytes, Bytes)>,
}

impl Model {
    pub(super) fn of(inode: &dyn Inode, stat: Stat, keep: Keep) -> Result<Model> {
        let mut xattrs = Vec::new();
        let names = (keep == Keep::All)
            .then(|| inode.xattr_names())
            .transpose()?;
        for name in names.into_iter().flatten() {
            if XattrClass::of(&name) == XattrClass::Valid && name != AclKind::Access.name() {
                xattrs.extend(inode.xattr(&name)?.map(|value| (name, value)));
            }
        }
        let acl = match stat.kind {
            FileKind::Symlink => Bytes::new(),
            _ => acl_of(inode)?,
        };
        let rights = Rights {
            mode: stat.mode,
            acl,
        };
        Ok(Model {
            stat,
            rights,
            xattrs,
        })
    }

    /// The widest mode for a copy in group `gid`, which has an ACL of its own or none.
    pub(super) fn limit(&self, gid: u32, has_acl: bool) -> u16 {
        match has_acl || gid != self.stat.gid {
            true => for_anyone(self.rights.flat()),
            false => self.rights.flat(),
        }
    }

    /// The rights with the ACL, for a copy in group `gid`.
    fn rights_in(&self, gid: u32) -> Rights {
        match gid == self.stat.gid {
            true => self.rights.clone(),
            false => self.rights.regrouped(),
        }
    }
}

/// The command, as it creates files.
#[derive(Clone, Copy)]
pub(super) struct Copier<'a> {
    pub(super) job: &'a Job,
    pub(super) user: &'a User,
    pub(super) keep: Keep,
}

impl Copier<'_> {
    /// Sets the attributes of a `copy`, which must be closed to other users so far. It may replace an `old` file.
    pub(super) fn settle(
        self,
        (copy, shown): (&dyn Inode, &str),
        source: &Model,
        old: Option<&Model>,
    ) -> Result<()> {
        let owner = if self.keep == Keep::All {
            Some(source)
        } else {
            old
        };
        let new = match owner {
            Some(model) => give(copy, model.stat)?,
            None => copy.stat()?,
        };
        for (name, value) in &source.xattrs {
            self.set_xattr((copy, shown), name, value);
        }
        let default = AclKind::Default.name();
        if self.keep == Keep::All
            && new.kind == FileKind::Directory
            && source.xattrs.iter().all(|(name, _)| name != default)
        {
            copy.set_xattr(default, None)?;
        }
        let mode = match (new.kind, old) {
            (FileKind::Symlink, _) => None,
            (_, Some(old)) if self.keep == Keep::Nothing => Some(succeed(copy, new, source, old)?),
            _ => Some(self.preserve((copy, shown), new, source, old)?),
        };
        let update = Update {
            // An ACL has changed the mode, but a file system without modes refuses every chmod.
            mode: mode.filter(|mode| copy.stat().ok().map(|now| now.mode) != Some(*mode)),
            times: (self.keep != Keep::Nothing).then_some(source.stat.times),
            ..Update::default()
        };
        copy.update(&update).map(drop)
    }

    /// Sets an extended attribute if it can. Like cp, `-a` is silent where the caller or the target has no such
    /// attributes, except for an ACL.
    fn set_xattr(self, (copy, shown): (&dyn Inode, &str), name: &[u8], value: &Bytes) -> bool {
        let Err(error) = copy.set_xattr(name, Some(value)) else {
            return true;
        };
        if self.keep == Keep::All && (AclKind::of(name).is_some() || !is_refusal(&error)) {
            // A value that is too large must not end the command as a full disk does.
            let (verb, error) = (
                format!("keep {} of", printable(name)),
                Error::other(error.to_string()),
            );
            self.job.report::<()>(Err(cannot(&verb, shown)(error)));
        }
        false
    }

    /// Sets the ACL of a copy with the source's permissions, and returns its mode.
    fn preserve(
        self,
        (copy, shown): (&dyn Inode, &str),
        new: Stat,
        source: &Model,
        old: Option<&Model>,
    ) -> Result<u16> {
        let (rights, access) = (source.rights_in(new.gid), AclKind::Access.name());
        let mode = if !rights.acl.is_empty() && self.set_xattr((copy, shown), access, &rights.acl) {
            rights.mode
        } else if let Some(old) = old.filter(|_| self.keep == Keep::Modes) {
            let mode = source.limit(new.gid, !old.rights.acl.is_empty());
            set_rights(copy, &old.rights_in(new.gid).with_mode(mode))?
        } else {
            if self.keep == Keep::All {
                copy.set_xattr(access, None)?;
            }
            source.limit(new.gid, !acl_of(copy)?.is_empty())
        };
        // Executing a file gives nothing to a user that may read it, so the others retain that right.
        let runs = u16::from(new.kind == FileKind::File) & source.stat.mode & mode >> 2;
        let mode = mode | runs;
        let is_same_owner = (new.uid, new.gid) == (source.stat.uid, source.stat.gid);
        Ok(match new.kind {
            FileKind::Directory if self.keep == Keep::Modes => mode | new.mode & SET_GROUP,
            FileKind::Directory => mode,
            _ if is_same_owner && (self.user.uid == 0 || self.user.is_in(new.gid)) => mode,
            _ => mode & !(SET_USER | SET_GROUP),
        })
    }
}

/// Sets the ACL of a copy with the permissions of the `old` file, and returns its mode. The group and the others
/// lose their rights unless they may read the source.
fn succeed(copy: &dyn Inode, new: Stat, source: &Model, old: &Model) -> Result<u16> {
    let (rights, limit) = (
        old.rights_in(new.gid),
        source.limit(new.gid, !old.rights.acl.is_empty()),
    );
    let classes = [0o070, 0o007]
        .into_iter()
        .filter(|class| limit & class & 0o044 != 0);
    set_rights(
        copy,
        &rights.with_mode(rights.mode & (0o700 | classes.sum::<u16>())),
    )
}
