//! Decides which past names and bytes a user may see (H6). Every reader of the past asks here.
//!
//! The user needs permission both in the snapshot and now. For a removed inode, its state in the newest
//! snapshot that has it stands for the present. An owner has every permission, because it may chmod.
//! A removed or replaced version also needs the permission to change the file or its directory.

use super::{
    index,
    tree::{self, NOW},
};
use crate::{
    quota::account,
    tables::{
        damage::Damage,
        key::{Key, LinkId},
        rows::{InodeRow, SnapshotsRow, XattrRow},
        snapshot::{SnapshotView, versions},
        txn::Rows,
    },
};
use dfs_proto::{
    attr::{AclKind, FileKind},
    id::InodeId,
    name::Name,
    service::{Asker, User},
};
use std::{
    cell::{Cell, RefCell},
    ops::ControlFlow,
};

/// The most ancestors examined. The last parents of removed directories can form a cycle.
const DEPTH_MAX: usize = 10_000;
pub(super) const LIST: u16 = User::READ | User::SEARCH;
const STICKY: u16 = 0o1000;

/// A snapshot, a directory, and the wanted permissions.
type Entering = (u32, InodeId, u16);

/// One caller's view of the past.
#[derive(Debug)]
pub(super) struct Sight {
    user: Option<User>,
    root: InodeId,
    /// The retained snapshots.
    pub(super) history: SnapshotsRow,
    /// The last question and answer of [`Sight::enters`].
    entered: Cell<Option<(Entering, bool)>>,
    knows_groups: bool,
    /// The present inodes that have decided an answer, if they are recorded.
    consulted: Option<RefCell<Vec<InodeId>>>,
}

/// Whether a user has the `wanted` permissions on an inode of a snapshot.
fn allows(
    past: &SnapshotView<'_, impl Rows>,
    (user, knows_groups): (&User, bool),
    (inode, row): (InodeId, &InodeRow),
    wanted: u16,
) -> Result<bool, Damage> {
    let acl = match row.acls.access {
        true => past.row::<XattrRow>((inode, AclKind::Access.name()))?,
        false => Some(XattrRow(bytes::Bytes::new())),
    };
    let may = if knows_groups {
        User::may
    } else {
        User::may_in_any_groups
    };
    let grants = |XattrRow(acl)| may(user, wanted, (row.uid, row.gid, row.mode), &acl);
    Ok(user.uid == row.uid || acl.is_some_and(grants))
}

/// Whether a user may add a name to a present directory, and remove it again if `owner` owns it.
pub(super) fn may_change(
    read: &impl Rows,
    user: &User,
    (inode, row): (InodeId, &InodeRow),
    owner: Option<u32>,
) -> Result<bool, Damage> {
    let is_guarded = row.mode & STICKY != 0 && row.uid != user.uid && owner != Some(user.uid);
    let now = SnapshotView {
        read,
        snapshot: NOW,
    };
    Ok(!is_guarded && allows(&now, (user, true), (inode, row), User::WRITE | User::SEARCH)?)
}

/// Whether an old extended attribute has since been removed or changed, and the user may not change its inode.
pub(super) fn withholds_xattr(
    read: &impl Rows,
    user: (&User, bool),
    (inode, name): (InodeId, &[u8]),
    old: &XattrRow,
) -> Result<bool, Damage> {
    let now = SnapshotView {
        read,
        snapshot: NOW,
    };
    // The rule for the removed inode itself covers its attributes.
    let Some(row) = tree::linked(&now, inode)?.filter(|_| AclKind::of(name).is_none()) else {
        return Ok(false);
    };
    Ok(now.row::<XattrRow>((inode, name))?.as_ref() != Some(old)
        && !allows(&now, user, (inode, &row), User::WRITE)?)
}

impl Sight {
    pub(super) fn new(read: &impl Rows, asker: &Asker) -> Result<Sight, Damage> {
        Ok(Sight {
            user: asker.limited().cloned(),
            root: asker.root,
            history: read.row(())?.unwrap_or_default(),
            entered: Cell::new(None),
            knows_groups: true,
            consulted: None,
        })
    }

    /// Hides the snapshots after those of a job's pin, because they may expire under the job (H5).
    pub(super) fn pinned_by(mut self, read: &impl Rows, token: u64) -> Result<Sight, Damage> {
        let pin = super::pins::row(read)?.jobs.remove(&token);
        if let Some(newest) = pin.and_then(|mut pin| pin.snapshots.pop()) {
            self.history.snapshots.retain(|one| one.number <= newest);
        }
        Ok(self)
    }

    /// Records the inodes for [`Sight::consulted`]. Unless it `knows_groups`, the user may have any.
    pub(super) fn recording(self, knows_groups: bool) -> Sight {
        let consulted = Some(RefCell::default());
        Sight {
            knows_groups,
            consulted,
            ..self
        }
    }

    /// The present inodes whose permissions or place have decided the answers.
    pub(super) fn consulted(self) -> Vec<InodeId> {
        let mut all = self.consulted.unwrap_or_default().into_inner();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The user, if file permissions apply.
    pub(super) fn user(&self) -> Option<&User> {
        self.user.as_ref()
    }

    /// [`withholds_xattr`] for this caller.
    pub(super) fn withholds(
        &self,
        read: &impl Rows,
        attribute: (InodeId, &[u8]),
        old: &XattrRow,
    ) -> Result<bool, Damage> {
        self.user.as_ref().map_or(Ok(false), |user| {
            withholds_xattr(read, (user, self.knows_groups), attribute, old)
        })
    }

    fn is_unlimited(&self) -> bool {
        self.user.is_none() && self.root == InodeId::ROOT
    }

    /// The row of an inode in a snapshot, if it grants `wanted`.
    fn granting(
        &self,
        read: &impl Rows,
        (snapshot, inode): (u32, InodeId),
        wanted: u16,
    ) -> Result<Option<InodeRow>, Damage> {
        let past = SnapshotView { read, snapshot };
        let row = tree::linked(&past, inode)?;
        if let Some(consulted) = self
            .consulted
            .as_ref()
            .filter(|_| snapshot == NOW && row.is_some())
        {
            consulted.borrow_mut().push(inode);
        }
        Ok(match (row, &self.user) {
            (Some(row), Some(user))
                if !allows(&past, (user, self.knows_groups), (inode, &row), wanted)? =>
            {
                None
            }
            (row, _) => row,
        })
    }

    /// The present if the inode exists, or else the newest snapshot that has it.
    pub(super) fn latest(&self, read: &impl Rows, inode: InodeId) -> Result<u32, Damage> {
        let mut latest = NOW;
        if read
            .row::<InodeRow>(inode)?
            .is_none_or(|row| row.links == 0)
        {
            let range = Key::Inode(inode).bytes().own_versions().prefix();
            versions(read, &range, |_, until, version| {
                let newest = self.history.newest_in(version.since..until);
                latest = newest.map_or(latest, |one| one.number);
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(latest)
    }

    /// Whether the user can search a directory and its ancestors in their latest states.
    fn reaches_now(&self, read: &impl Rows, mut at: InodeId) -> Result<bool, Damage> {
        for _ in 0..DEPTH_MAX {
            match self.granting(read, (self.latest(read, at)?, at), User::SEARCH)? {
                Some(_) if at == self.root => return Ok(true),
                Some(row) if at != InodeId::ROOT => at = row.parent,
                _ => break,
            }
        }
        Ok(false)
    }

    /// Whether the user may learn the names that a directory has in a snapshot, or at [`NOW`].
    pub(super) fn lists(
        &self,
        read: &impl Rows,
        snapshot: u32,
        directory: InodeId,
    ) -> Result<bool, Damage> {
        self.enters(read, snapshot, directory, LIST)
    }

    /// Whether the user reaches a directory with the `asked` permissions, which include the search.
    pub(super) fn enters(
        &self,
        read: &impl Rows,
        snapshot: u32,
        directory: InodeId,
        asked: u16,
    ) -> Result<bool, Damage> {
        let known = self.entered.get();
        match known {
            _ if self.is_unlimited() => return Ok(true),
            Some((question, answer)) if question == (snapshot, directory, asked) => {
                return Ok(answer);
            }
            _ => {}
        }
        // A walk down a path thus takes linear time.
        let above = known.filter(|(.., answer)| *answer && self.consulted.is_some());
        let (mut at, mut wanted, mut answer) = (directory, asked, false);
        for _ in 0..DEPTH_MAX {
            let then = self.granting(read, (snapshot, at), wanted)?;
            let now = self.granting(read, (self.latest(read, at)?, at), wanted)?;
            let Some((then, now)) = then.zip(now) else {
                break;
            };
            answer = at == self.root;
            let is_hidden = now.parent != then.parent && !self.reaches_now(read, now.parent)?;
            if answer || at == InodeId::ROOT || is_hidden {
                break;
            }
            (at, wanted) = (then.parent, User::SEARCH);
            if above.is_some_and(|((of, entered, _), _)| (of, entered) == (snapshot, at)) {
                answer = true;
                break;
            }
        }
        self.entered
            .set(Some(((snapshot, directory, asked), answer)));
        Ok(answer)
    }

    /// Whether the user may get the content of an entry whose name it may learn. `heir` is the inode
    /// that has the entry's path now.
    pub(super) fn reads(
        &self,
        read: &impl Rows,
        snapshot: u32,
        entry: (InodeId, &Name),
        (inode, old): (InodeId, &InodeRow),
        heir: Option<&(InodeId, InodeRow)>,
    ) -> Result<bool, Damage> {
        self.opens(read, snapshot, entry, (inode, old, LIST), heir)
    }

    /// Like [`Sight::reads`], with the permissions that are `asked` of a directory.
    pub(super) fn opens(
        &self,
        read: &impl Rows,
        snapshot: u32,
        (directory, name): (InodeId, &Name),
        (inode, old, asked): (InodeId, &InodeRow, u16),
        heir: Option<&(InodeId, InodeRow)>,
    ) -> Result<bool, Damage> {
        if self.is_unlimited() {
            return Ok(true);
        }
        let wanted = |row: &InodeRow| {
            if row.is_directory() {
                asked
            } else {
                User::READ
            }
        };
        if let Some((heir, row)) = heir
            && self.granting(read, (NOW, *heir), wanted(row))?.is_none()
        {
            return Ok(false);
        }
        let is_device = matches!(old.kind, FileKind::BlockDevice | FileKind::CharDevice);
        let latest = self.latest(read, inode)?;
        let then = self.granting(read, (snapshot, inode), wanted(old))?;
        let now = then.and(self.granting(read, (latest, inode), wanted(old))?);
        // A copy could open a device to the user.
        let Some(now) = now.filter(|_| !is_device || self.user.is_none()) else {
            return Ok(false);
        };
        // A compaction counts as a change of the data, and a chmod moves the ctime.
        let is_current =
            latest == NOW && (now.data_version == old.data_version || now.ctime == old.ctime);
        let is_allowed = match old.is_directory() {
            true => self.enters(read, snapshot, inode, asked)?,
            false => is_current || self.may_withdraw(read, directory, (latest, inode))?,
        };
        if !is_allowed {
            return Ok(false);
        }
        // A name in any other directory may be a private one.
        let is_here = |name: &Name| self.is_last_at(read, (inode, latest), (directory, name));
        let is_beside = |link: LinkId, name: &Name| Ok(link.parent == directory && is_here(name)?);
        let is_open = match latest {
            NOW => {
                old.is_directory()
                    || heir.is_some_and(|(heir, _)| *heir == inode)
                    || self.owns(read, &now)?
            }
            _ => self.user.as_ref().is_none_or(|user| user.uid == now.uid),
        };
        Ok(is_open || is_here(name)? || index::find_link(read, inode, is_beside)?.is_some())
    }

    /// Whether the user may change a file in its latest state, or remove anyone's file from its directory.
    fn may_withdraw(
        &self,
        read: &impl Rows,
        directory: InodeId,
        file: (u32, InodeId),
    ) -> Result<bool, Damage> {
        let is_own = |row: &InodeRow| self.user.as_ref().is_none_or(|user| user.uid == row.uid);
        // A symbolic link has mode 777, although its target cannot change.
        let row = self.granting(read, file, User::WRITE)?;
        if row.is_some_and(|row| row.kind != FileKind::Symlink || is_own(&row)) {
            return Ok(true);
        }
        let directory = (self.latest(read, directory)?, directory);
        let row = self.granting(read, directory, User::WRITE | User::SEARCH)?;
        Ok(row.is_some_and(|row| row.mode & STICKY == 0 || is_own(&row)))
    }

    /// Whether an inode has an entry in its `latest` state, and has not left that directory since.
    fn is_last_at(
        &self,
        read: &impl Rows,
        (inode, latest): (InodeId, u32),
        (directory, name): (InodeId, &Name),
    ) -> Result<bool, Damage> {
        if latest == NOW {
            return Ok(tree::present(read, directory, name)?.is_some_and(|(here, _)| here == inode));
        }
        // The last state says little if the name has outlived it.
        let removals = tree::removals(read, (&self.history, NOW), directory, name)?;
        let last = removals.iter().find(|one| one.inode == inode);
        Ok(last.is_some_and(|one| one.snapshot.number == latest && one.has_ended_here))
    }

    /// Whether a present file is the caller's own, and lies below its root.
    pub(super) fn owns(&self, read: &impl Rows, row: &InodeRow) -> Result<bool, Damage> {
        Ok(self.user.as_ref().is_none_or(|user| user.uid == row.uid)
            && (self.root == InodeId::ROOT || account::is_within(read, row.quota, self.root)?))
    }
}
