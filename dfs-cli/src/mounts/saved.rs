//! Reports the changes that mounts of this user have saved on this machine.

use crate::text::printable;
use dfs_client::{SavedChanges, saved_changes};
use dfs_host::report::Problem;
use dfs_proto::{id::FilesystemId, service::Alarm};
use std::os::unix::ffi::OsStrExt;

/// An alarm for each file in the default folder, of one file system or of all.
pub(crate) fn alarms(filesystem: Option<FilesystemId>) -> Vec<Alarm> {
    let prefix = filesystem.map(|id| id.to_string()).unwrap_or_default();
    let all = dfs_host::settings::paths::unsent().and_then(|folder| saved_changes(&folder).ok());
    let is_chosen = |saved: &SavedChanges| {
        saved
            .file
            .file_name()
            .is_some_and(|name| name.as_bytes().starts_with(prefix.as_bytes()))
    };
    let alarm = |SavedChanges { file, paths }| {
        let file = printable(file.as_os_str().as_bytes());
        let paths = paths.map(|paths| printable(paths.as_bytes()));
        let paths = paths.map_err(|why| why.to_string());
        Problem::ChangesSaved { file, paths }.alarm()
    };
    all.into_iter()
        .flatten()
        .filter(is_chosen)
        .map(alarm)
        .collect()
}

/// The alarms of all file systems, as lines.
pub(crate) fn text() -> String {
    alarms(None)
        .iter()
        .map(|alarm| format!("{} {}\n", alarm.what, alarm.remedy))
        .collect()
}
