//! Decides what a session may do inside a volume (V5, V6). Changes nothing.
//!
//! A mount outlives its sessions, and a cloned machine has the names of its original. So the owner is one
//! session, and only after its end do the other sessions of that mount stand in for it.

use super::rows::above;
use crate::{
    namespace::directory,
    tables::{
        damage::Damage,
        rows::{Former, Holder, InodeRow, SessionRow, VolumeRow},
        txn::Rows,
    },
};
use dfs_proto::{
    change::Change,
    error::FsError,
    id::{InodeId, SessionId},
    mount::PURPOSE,
    session::{
        late::{DEPTH_MAX, Late},
        redo::Redo,
    },
    volume::{Standing, Tenure},
};
use std::collections::BTreeMap;

/// The access that a call needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// Only a former owner lacks it.
    Read,
    /// While the volume has an owner, only that one has it.
    Write,
}

impl Holder {
    /// Describes a session. One whose row is gone matches only itself.
    pub fn of(read: &impl Rows, session: SessionId) -> Result<Holder, Damage> {
        let row = read.row::<SessionRow>(session)?;
        let (host, purpose, identity) = row
            .map(|row| (row.host, row.purpose, row.owner))
            .unwrap_or_default();
        Ok(Holder {
            session,
            host,
            purpose,
            identity,
        })
    }

    fn is_on_machine_of(&self, other: &Holder) -> bool {
        !self.host.is_empty() && (&self.host, self.identity) == (&other.host, other.identity)
    }

    /// Whether both are sessions of one mount, or of its restart or clone.
    pub fn is_mount_of(&self, other: &Holder) -> bool {
        self.session == other.session
            || self.is_on_machine_of(other) && self.purpose == other.purpose
    }

    /// Whether this session is the `owner`, or continues it.
    pub fn stands_for(&self, read: &impl Rows, owner: &Holder) -> Result<bool, Damage> {
        Ok(self.session == owner.session || self.is_mount_of(owner) && !owner.is_alive(read)?)
    }

    pub(super) fn is_alive(&self, read: &impl Rows) -> Result<bool, Damage> {
        let row = read.row::<SessionRow>(self.session)?;
        Ok(row.is_some_and(|row| !row.ended))
    }

    /// Whether this is a session of `dfs put` or of the library, on the machine of the `owner`.
    fn assists(&self, owner: &Holder) -> bool {
        self.is_on_machine_of(owner) && !self.purpose.starts_with(PURPOSE)
    }
}

impl Former {
    pub(super) fn binds(&self, caller: &Holder) -> bool {
        caller.session == self.holder.session
            || self.binds_mount && caller.is_mount_of(&self.holder)
    }
}

/// The relation of a session to a volume.
pub fn standing(read: &impl Rows, caller: &Holder, row: &VolumeRow) -> Result<Standing, Damage> {
    Ok(match row.owner() {
        _ if row.fenced.iter().any(|former| former.binds(caller)) => Standing::Lost,
        Some(owner) if caller.stands_for(read, owner)? => Standing::Owned,
        Some(_) => Standing::Foreign,
        None if row.is_shared => Standing::Shared,
        None => Standing::Free,
    })
}

/// Describes a directory for a session.
pub fn tenure(read: &impl Rows, caller: &Holder, volume: InodeId) -> Result<Tenure, Damage> {
    let row = read.row::<VolumeRow>(volume)?;
    let standing = row.as_ref().map(|row| standing(read, caller, row));
    let standing = standing.transpose()?.unwrap_or(Standing::Plain);
    let VolumeRow {
        name, last, fenced, ..
    } = row.unwrap_or_default();
    let own = fenced.into_iter().find(|former| former.binds(caller));
    Ok(Tenure {
        volume,
        name: own.map_or(name, |former| former.name),
        standing,
        moved_to: last
            .filter(|last| !caller.is_mount_of(last))
            .map(|last| last.host),
    })
}

/// The error of a session that lacks this access to the inodes of a quota.
pub fn refusal(
    read: &impl Rows,
    session: SessionId,
    quota: Option<InodeId>,
    need: Need,
) -> Result<Option<FsError>, Damage> {
    let mut refusal = None;
    for (volume, row) in above(read, quota)? {
        let other = row.owner().filter(|owner| owner.session != session);
        if row.fenced.is_empty() && (other.is_none() || need == Need::Read) {
            continue;
        }
        let caller = Holder::of(read, session)?;
        match (standing(read, &caller, &row)?, other) {
            (Standing::Lost, _) => return Ok(Some(FsError::Fenced(volume))),
            (Standing::Foreign, Some(owner)) if need == Need::Write && !caller.assists(owner) => {
                refusal = Some(owned(&row.name, owner));
            }
            _ => {}
        }
    }
    Ok(refusal)
}

/// The refusal of a change from another machine. Mounts of the previous release know this error too.
pub fn owned(name: &str, owner: &Holder) -> FsError {
    FsError::ReadOnly(format!(
        "the volume {name:?} belongs to {}; change it there, or stop its container",
        owner.host.escape_debug()
    ))
}

/// Fails unless a session has this access to an inode. The caller reports a missing inode.
pub fn check(
    read: &impl Rows,
    session: SessionId,
    inode: InodeId,
    need: Need,
) -> Result<(), FsError> {
    let quota = read.row::<InodeRow>(inode)?.and_then(|row| row.quota);
    refusal(read, session, quota, need)?.map_or(Ok(()), Err)
}

/// The inodes that a change names, each with the access that it needs.
fn needs(change: &Change) -> Vec<(InodeId, Need)> {
    use Need::{Read, Write};
    match change {
        Change::Make { parent, .. }
        | Change::MakeUnnamed { parent, .. }
        | Change::Unlink { parent, .. }
        | Change::Rmdir { parent, .. }
        | Change::Remove { parent, .. } => vec![(*parent, Write)],
        Change::Link { inode, parent, .. }
        | Change::LinkUnnamed { inode, parent, .. }
        | Change::Rename {
            parent,
            new_parent: inode,
            ..
        } => vec![(*parent, Write), (*inode, Write)],
        Change::Open {
            inode,
            truncate: false,
            kill_privileges: false,
        }
        | Change::Lock { inode, .. } => vec![(*inode, Read)],
        Change::Open { inode, .. }
        | Change::SetAttr { inode, .. }
        | Change::SetXattr { inode, .. }
        | Change::RemoveXattr { inode, .. }
        | Change::Fallocate { inode, .. } => vec![(*inode, Write)],
        Change::CloneRange { source, inode, .. } => vec![(*source, Read), (*inode, Write)],
        Change::Commit { files, .. } => files.iter().map(|file| (file.inode, Write)).collect(),
        Change::Redo(Redo::Begin { files, .. }) => {
            files.iter().map(|file| (*file, Write)).collect()
        }
        // These commits are acknowledged. A claim returns only when the log has them.
        Change::Redo(_) => Vec::new(),
        // These change no file. Readers may advance access times, and any session may release its holdings.
        Change::Access { .. }
        | Change::Allocate { .. }
        | Change::Close { .. }
        | Change::EndSession
        | Change::LeaseIds
        | Change::Locks { .. }
        | Change::OpenNamed { .. }
        | Change::Outbox(_)
        | Change::Reset { .. }
        | Change::ResetPart { .. }
        | Change::Seal { .. }
        | Change::Sync
        | Change::Unlock { .. } => Vec::new(),
    }
}

/// Refuses a change inside a volume that the session may not make.
pub fn admit(read: &impl Rows, session: SessionId, change: &Change) -> Result<(), FsError> {
    let unnamed = change.renames_unnamed().map(|inode| (inode, Need::Write));
    for (inode, need) in needs(change).into_iter().chain(unnamed) {
        check(read, session, inode, need)?;
    }
    if let Change::Rename { .. }
    | Change::Rmdir { .. }
    | Change::Remove {
        is_directory: true, ..
    } = change
    {
        // The name of a volume lies outside it.
        for (parent, name) in change.names() {
            if let Some(entry) = directory::entry(read, parent, name)?
                && read.has::<VolumeRow>(entry.inode)?
            {
                check(read, session, entry.inode, Need::Write)?;
            }
        }
    }
    Ok(())
}

/// Refuses late changes if some are in a volume that their sender or their origin has lost.
pub fn admit_late(read: &impl Rows, session: SessionId, late: &Late) -> Result<(), FsError> {
    let parents = BTreeMap::from_iter(late.places.iter().map(|(of, place)| (*of, place.parent)));
    let is_lost = |inode: InodeId| {
        // The new owner may have removed the inode, and the directories above it.
        let upwards = std::iter::successors(Some(inode), |at| parents.get(at).copied());
        for at in upwards.take(DEPTH_MAX) {
            if let Some(row) = read.row::<InodeRow>(at)? {
                let lacks = |one| refusal(read, one, row.quota, Need::Read);
                return Ok(lacks(session)?.or(lacks(late.origin)?).is_some());
            }
        }
        Ok::<_, Damage>(false)
    };
    let mut numbers = Vec::new();
    for step in &late.steps {
        for (inode, _) in needs(&step.deferred.change) {
            if is_lost(inode)? {
                numbers.push(step.number);
                break;
            }
        }
    }
    match numbers.is_empty() {
        true => Ok(()),
        false => Err(FsError::Forfeited(numbers)),
    }
}
