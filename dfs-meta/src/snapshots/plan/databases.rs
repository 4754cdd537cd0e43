//! Keeps `--since` from restoring a file that its database or repository has outlived.
//!
//! Their programs remove logs, loose refs and lock files on purpose. Such a file would roll the newer state back.

use crate::{
    snapshots::{
        sight::Sight,
        tree::{self, NOW},
    },
    tables::{
        damage::Damage,
        rows::{Cause, DirentRow, InodeRow},
        snapshot::SnapshotView,
        txn::Rows,
    },
};
use dfs_proto::{
    id::InodeId,
    name::{DATABASE_MARKS, LOGS, Name},
    service::{UndoRequest, UndoScope},
};

/// The directories above a file that are searched for the marks of a database.
const DEPTH_MAX: usize = 16;

/// The fate of the database around a directory of a snapshot.
#[derive(Clone, Copy, Debug)]
enum Fate {
    /// There is no database, or this snapshot has its last state.
    Ended,
    /// It has a later state, which this command has removed, if any.
    Continued(Option<Cause>),
}

/// Remembers the last directory's answer, because a plan visits its names in a row.
#[derive(Debug, Default)]
pub(super) struct Databases(Option<((u32, InodeId), Fate)>);

impl Databases {
    /// Whether `--since` has found such a file. The name that the user has given is exempt, and so is
    /// everything that its `command` has removed.
    pub(super) fn have_outlived(
        &mut self,
        (past, sight): (&SnapshotView<'_, impl Rows>, &Sight),
        (request, command): (&UndoRequest, Option<(Cause, u32)>),
        (entry @ (directory, name), inode): ((InodeId, &Name), InodeId),
    ) -> Result<bool, Damage> {
        if !matches!(request.scope, UndoScope::Since(_))
            || request.subject.name.as_ref() == Some(name)
        {
            return Ok(false);
        }
        if is_stale_log(past, sight, entry, inode)? {
            return Ok(true);
        }
        let fate = match self.0 {
            Some((known, fate)) if known == (past.snapshot, directory) => fate,
            _ => fate_around(past, sight, directory)?,
        };
        self.0 = Some(((past.snapshot, directory), fate));
        let Fate::Continued(end) = fate else {
            return Ok(false);
        };
        // The removal of a large database can span several snapshots.
        let own = remover(past, sight, entry)?;
        Ok(own.is_none() || own != end && own != command.map(|(cause, _)| cause))
    }
}

/// Whether a name is a log of SQLite whose database has outlived it.
fn is_stale_log(
    past: &SnapshotView<'_, impl Rows>,
    sight: &Sight,
    (directory, name): (InodeId, &Name),
    log: InodeId,
) -> Result<bool, Damage> {
    let stem = LOGS
        .iter()
        .find_map(|end| name.as_bytes().strip_suffix(*end));
    let Some(database) = stem.and_then(|stem| Name::new(stem).ok()) else {
        return Ok(false);
    };
    Ok(match past.row::<DirentRow>((directory, &database))? {
        Some(entry) => sight.latest(past.read, entry.inode)? > sight.latest(past.read, log)?,
        None => false,
    })
}

/// The command that has removed an entry of a snapshot.
fn remover(
    past: &SnapshotView<'_, impl Rows>,
    sight: &Sight,
    (directory, name): (InodeId, &Name),
) -> Result<Option<Cause>, Damage> {
    let ends = tree::removals(past.read, (&sight.history, past.snapshot), directory, name)?;
    let remover = ends.first().and_then(tree::Removal::remover);
    Ok(remover.map(|remover| Cause::Command(remover.command)))
}

/// The marks of the database in a directory, with their inodes.
fn marks_in(
    past: &SnapshotView<'_, impl Rows>,
    directory: InodeId,
) -> Result<Vec<(Name, InodeId)>, Damage> {
    for marks in DATABASE_MARKS {
        let mut found = Vec::new();
        for mark in marks {
            let name = Name::new(mark.as_bytes()).expect("a mark is a valid name");
            let Some(entry) = past.row::<DirentRow>((directory, &name))? else {
                break;
            };
            found.push((name, entry.inode));
        }
        if found.len() == marks.len() {
            return Ok(found);
        }
    }
    Ok(Vec::new())
}

/// The command that has removed a mark of a surviving database. That database is broken, so nothing has
/// outlived the files of this command.
fn breaker(
    read: &impl Rows,
    sight: &Sight,
    directory: InodeId,
    marks: &[(Name, InodeId)],
) -> Result<Option<Cause>, Damage> {
    for (name, mark) in marks {
        let snapshot = sight.latest(read, *mark)?;
        if snapshot != NOW
            && tree::present(read, directory, name)?.is_none()
            && let Some(cause) =
                remover(&SnapshotView { read, snapshot }, sight, (directory, name))?
        {
            return Ok(Some(cause));
        }
    }
    Ok(None)
}

fn fate_around(
    past: &SnapshotView<'_, impl Rows>,
    sight: &Sight,
    mut directory: InodeId,
) -> Result<Fate, Damage> {
    let read = past.read;
    for _ in 0..DEPTH_MAX {
        let marks = marks_in(past, directory)?;
        if let Some((name, mark)) = marks.first().cloned() {
            let snapshot = sight.latest(read, mark)?;
            let last = SnapshotView { read, snapshot };
            // A new database may have been created in the emptied directory.
            let both = tree::present(read, directory, &name)?.zip(tree::linked(&last, mark)?);
            let is_replaced = both.is_some_and(|((_, now), old)| !tree::is_back(&now, &old));
            return Ok(match () {
                () if is_replaced => Fate::Continued(None),
                () if snapshot == NOW => Fate::Continued(breaker(read, sight, directory, &marks)?),
                () if snapshot > past.snapshot => {
                    Fate::Continued(remover(&last, sight, (directory, &name))?)
                }
                () => Fate::Ended,
            });
        }
        match past.row::<InodeRow>(directory)? {
            Some(row) if directory != InodeId::ROOT => directory = row.parent,
            _ => break,
        }
    }
    Ok(Fate::Ended)
}
