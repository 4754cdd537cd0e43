//! Decides whether a conflict copy may return without the files that it belongs with.
//!
//! A journal beside another state of its database rolls that back, and so does a ref in another state of its repository.

use dfs_proto::name::{DATABASE_MARKS, LOGS};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// Whether `file` would end up beside another state of its database or repository.
///
/// All paths are relative to the folder of conflicts, and to the `home` that it repeats. The files of `batch` return together.
pub(super) fn would_mix(file: &Path, batch: &BTreeSet<&Path>, folder: &Path, home: &Path) -> bool {
    let has = |top: &Path, file: &Path| top.join(file).symlink_metadata().is_ok();
    let is_database = |top: &&Path| {
        let has_all = |marks: &&[&str]| marks.iter().all(|mark| has(top, Path::new(mark)));
        top.ends_with(".git") && top.exists() || DATABASE_MARKS.iter().any(has_all)
    };
    let place = home.join(file);
    if let Some(top) = place.ancestors().skip(1).find(is_database) {
        // The name of a git object is its checksum, so it fits every state.
        return !place.starts_with(top.join("objects"));
    }
    let name = file.as_os_str().as_bytes();
    let database = (LOGS.iter().find_map(|end| name.strip_suffix(*end))).unwrap_or(name);
    let with = |end: &[u8]| PathBuf::from(OsStr::from_bytes(&[database, end].concat()));
    let logs = LOGS.map(with);
    if !logs.iter().any(|log| has(folder, log) || has(home, log)) {
        return false;
    }
    let is_left = |one: &PathBuf| has(home, one) || has(folder, one) && !batch.contains(&**one);
    logs.iter().chain([&with(b"")]).any(is_left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_database_or_repository_returns_only_whole_and_to_a_free_place() {
        // The files that are set aside, those at home, those that are taken, and those that are refused.
        for (aside, present, taken, refused) in [
            ("db-wal note", "db", "db-wal note", "db-wal"),
            ("db db-wal", "db", "db db-wal", "db db-wal"),
            ("db", "db db-journal", "db", "db"),
            ("db db-wal", "", "db", "db"),
            ("db db-shm db-wal", "other", "db db-shm db-wal", ""),
            ("db my-journal", "db", "db my-journal", ""),
            ("r/.git/HEAD", "", "r/.git/HEAD", ""),
            (
                "r/refs/a r/objects/b",
                "r/HEAD r/refs/c r/objects/d",
                "r/refs/a r/objects/b",
                "r/refs/a",
            ),
            (
                "pg_wal/01",
                "PG_VERSION global/pg_control",
                "pg_wal/01",
                "pg_wal/01",
            ),
            ("l/7.log x", "l/CURRENT l/LOCK", "l/7.log x", "l/7.log"),
            (
                "l/7.log l/CURRENT l/LOCK",
                "",
                "l/7.log l/CURRENT l/LOCK",
                "",
            ),
            (
                "r/.git/HEAD r/.git/objects/a r/x",
                "r/.git/index",
                "r/.git/HEAD r/.git/objects/a r/x",
                "r/.git/HEAD",
            ),
        ] {
            let [folder, home] = [aside, present].map(|files| {
                let top = tempfile::tempdir().unwrap();
                for file in files.split_whitespace().map(|file| top.path().join(file)) {
                    fs::create_dir_all(file.parent().unwrap()).unwrap();
                    fs::write(file, "").unwrap();
                }
                top
            });
            let batch = BTreeSet::from_iter(taken.split(' ').map(Path::new));
            let mixes =
                |file: &&str| would_mix(Path::new(file), &batch, folder.path(), home.path());
            let found = Vec::from_iter(taken.split(' ').filter(mixes));
            assert_eq!(found.join(" "), refused, "{aside} beside {present}");
        }
    }
}
