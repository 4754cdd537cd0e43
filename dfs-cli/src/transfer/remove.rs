//! Removes operands as rm(1) reads them. It follows no symbolic link, and asks no questions.

use super::{
    entry::Entry,
    job::{Job, cannot},
    operand::Operand,
};
use crate::args::RemoveOptions;
use dfs_client::tree::unless;
use dfs_proto::attr::FileKind;
use std::io::{Error, ErrorKind, Result};

/// Removes one operand, and reports its failures to the job.
pub(super) fn remove(job: &Job, options: RemoveOptions, operand: &Operand) {
    let removed = match remove_operand(job, options, operand) {
        Err(error)
            if options.force
                && [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) =>
        {
            return;
        }
        removed => removed,
    };
    job.report(removed.map_err(cannot("remove", &operand.shown())));
}

fn remove_operand(job: &Job, options: RemoveOptions, operand: &Operand) -> Result<bool> {
    let entry = operand.resolve(false)?;
    let kind = entry.stat()?.kind;
    if operand.is_entrance {
        return Err(Error::other(
            "a mount point and local links into a mount are refused",
        ));
    }
    if operand.name().is_none() || entry.name.is_none() {
        return Err(Error::other(
            "the root, `.` and `..` are refused; name the entries",
        ));
    }
    if kind == FileKind::Directory && !options.recursive {
        return Err(Error::other("it is a directory; -r removes a tree"));
    }
    remove_entry(job, &entry, kind)
}

/// Returns `false` for a directory that stays because of a reported failure inside it.
fn remove_entry(job: &Job, entry: &Entry, kind: FileKind) -> Result<bool> {
    let mut is_empty = true;
    if kind == FileKind::Directory {
        let folder = entry.enter()?;
        // An unreadable directory may be empty.
        let entries = match folder.directory.list() {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return entry
                    .parent
                    .remove(entry.name()?, kind)
                    .map(|()| true)
                    .or(Err(error));
            }
            entries => entries?,
        };
        for (name, kind) in entries {
            if job.check().is_err() {
                return Ok(false);
            }
            let below = folder.entry(&name);
            let removed = unless(ErrorKind::NotFound, remove_entry(job, &below, kind));
            let removed = job.report(removed.map_err(cannot("remove", &below.shown)));
            is_empty &= matches!(removed, Some(None | Some(true)));
        }
    }
    if is_empty {
        entry.parent.remove(entry.name()?, kind)?;
        job.progress(|progress| progress.more(1));
    }
    Ok(is_empty)
}
