//! Removes operands as rm(1) reads them. It follows no symbolic link, and asks no questions.

use super::{
    entry::Operand,
    job::{Job, cannot},
};
use crate::args::RemoveOptions;
use dfs_client::tree::{Directory, remove_tree};
use dfs_proto::{attr::FileKind, name::Name};
use std::{
    io::{Error, ErrorKind, Result},
    ops::ControlFlow,
};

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

fn remove_operand(job: &Job, options: RemoveOptions, operand: &Operand) -> Result<()> {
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
    let remove = |parent: &dyn Directory, name: &Name, kind| {
        parent.remove(name, kind)?;
        job.progress(|progress| progress.more(1));
        Ok(())
    };
    let report = |names: &[Name], removed: Result<()>| {
        let below = |path: String, name| format!("{}/{name}", path.trim_end_matches('/'));
        let shown = || names.iter().fold(entry.shown.clone(), below);
        job.report(removed.map_err(|error| cannot("remove", &shown())(error)));
        job.check()
            .map_or(ControlFlow::Break(()), ControlFlow::Continue)
    };
    let top = (entry.parent.clone(), entry.name()?.clone(), kind);
    remove_tree(top, usize::MAX, remove, report);
    Ok(())
}
