//! Lists a folder for a decision. An unreadable folder or a cut listing never counts as empty.

use super::{
    deadline::in_time,
    failure::{Failure, machine},
    text::shell_word,
};
use std::{
    fs, io, iter,
    path::{Path, PathBuf},
};

/// The paths of all entries, sorted. A missing folder has none.
pub(crate) fn try_entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut listing = match in_time(|| fs::read_dir(folder)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listing => listing?,
    };
    let paths = iter::from_fn(|| in_time(|| listing.next())).map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Like [`try_entries`], with a failure that names the folder.
pub(crate) fn entries(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    try_entries(folder).map_err(machine(format!("list {}", shell_word(folder))))
}
