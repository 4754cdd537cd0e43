//! Locks a data folder for one process and keeps it private to its user.
//!
//! The lock is flock(2) on the folder's `lock` file, so it is released however the process ends.
//! The file names the holder, for the error message of a second process.

use crate::disk::{self, Btrfs};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// The name of the lock file.
pub const LOCK_FILE: &str = "lock";

/// The permission bits of the group and of other users.
const SHARED: u32 = 0o077;

/// An exclusive lock on a folder, released on drop.
#[derive(Debug)]
pub struct FolderLock {
    file: File,
}

impl FolderLock {
    /// Holds space in the lock file, as far as the disk has it. The next [`lock`] frees it, because
    /// a full XFS cannot even create an empty file, and a full btrfs may refuse overwrites.
    pub fn hold_space(&self) {
        const STEP_BYTES: u64 = 64 << 10;
        let Ok(stat) = nix::sys::statfs::fstatfs(&self.file) else {
            return;
        };
        let steps = match Btrfs::of(&self.file) {
            // This process needs the last blocks for its own overwrites.
            Some(_) if stat.blocks_available() > 8192 => 128,
            None if stat.filesystem_type().0.to_be_bytes().ends_with(b"XFSB") => 16,
            _ => 0,
        };
        let _ =
            (0..steps).try_for_each(|at| disk::reserve(&self.file, at * STEP_BYTES, STEP_BYTES));
    }
}

/// Why a folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// Another process holds the lock.
    #[error("another {holder} uses {}; stop it first, or choose another folder", .path.display())]
    InUse {
        /// The folder.
        path: PathBuf,
        /// The lock holder, such as `dfs-master (pid 4711)`.
        holder: String,
    },
    /// The folder cannot be created or written to.
    #[error("cannot use the folder {}: {source}; is it there, and does it belong to this user?", .path.display())]
    Unusable {
        /// The folder.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// Locks a folder for this process, creating it if needed.
pub fn lock(path: &Path) -> Result<FolderLock, FolderError> {
    let unusable = |source| FolderError::Unusable {
        path: path.to_owned(),
        source,
    };
    create(path).map_err(unusable)?;
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600);
    let mut file = options.open(path.join(LOCK_FILE)).map_err(unusable)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(FolderError::InUse {
                path: path.to_owned(),
                holder: holder(&mut file),
            });
        }
        Err(TryLockError::Error(source)) => return Err(unusable(source)),
    }
    let program = std::env::args_os().next().map(PathBuf::from);
    let program = program.as_deref().and_then(Path::file_name);
    let program = program.map_or("process".into(), |name| name.to_string_lossy());
    // The holder's name is informational, so a full disk must not fail the lock.
    let emptied = file.set_len(0);
    let recorded = emptied.and_then(|()| writeln!(file, "{program} (pid {})", std::process::id()));
    if let Err(error) = recorded {
        tracing::warn!(
            "cannot record the lock holder in {}: {error}",
            path.display()
        );
    }
    Ok(FolderLock { file })
}

/// Creates a folder with mode 0700 unless it exists. Missing parents get the usual mode.
pub fn create(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

/// Creates a file with mode 0600. A leftover file is unlinked first: other users may have it open.
pub fn create_file(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path),
    }
}

/// Whether `name` is left from an interrupted replacement of one of a daemon's `files`.
/// Such a draft has no valid state, so it must not make a folder count as used.
pub fn is_draft(name: &str, files: &[&str]) -> bool {
    name.starts_with(dfs_trust::DRAFT_PREFIX)
        || name
            .strip_suffix(".new")
            .is_some_and(|file| files.contains(&file))
}

/// Closes an existing data folder to other users.
///
/// The entries `names` belong to the daemon if the file `marker` exists. All other entries keep
/// their modes, and so does a folder that shares them: a mistaken `--data /var` must do no harm.
pub fn restrict(path: &Path, marker: &str, names: &[&str]) {
    if let Err(error) = try_restrict(path, marker, names) {
        let path = path.display();
        tracing::warn!("cannot close {path} to other users: {error}; run chmod 700 on it");
    }
}

fn try_restrict(path: &Path, marker: &str, names: &[&str]) -> io::Result<()> {
    let folder = fs::metadata(path)?;
    let marked = path.join(marker).is_file();
    let mut shared = folder.mode() & libc::S_ISVTX != 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let (name, metadata) = (entry.file_name(), entry.metadata()?);
        let name = name.to_string_lossy();
        let name = name.trim_end_matches(".new");
        if marked
            && (names.contains(&name) || [marker, LOCK_FILE, "address", "http"].contains(&name))
        {
            restrict_tree(&entry.path())?;
        } else if ![LOCK_FILE, "lost+found"].contains(&name) {
            shared |= metadata.mode() & SHARED != 0 || metadata.uid() != folder.uid();
        }
    }
    if shared || folder.mode() & SHARED == 0 {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(folder.mode() & !SHARED))
}

/// Changes a folder after its entries, so that later starts can skip a private folder.
fn restrict_tree(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_symlink() || metadata.mode() & SHARED == 0 {
        return Ok(());
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            restrict_tree(&entry?.path())?;
        }
    }
    fs::set_permissions(path, fs::Permissions::from_mode(metadata.mode() & !SHARED))
}

/// Records the daemon's listen addresses in its folder, for local operators and scripts. A failure,
/// such as a full disk, is only logged.
pub fn note_addresses(folder: &Path, addresses: &[String]) {
    note(folder, "address", &addresses.join("\n"));
}

/// Replaces the file `name` atomically, and logs a failure.
pub(crate) fn note(folder: &Path, name: &str, lines: &str) {
    let written = dfs_trust::replace_file(&folder.join(name), &format!("{lines}\n"), |_| Ok(()));
    if let Err(error) = written {
        tracing::warn!("cannot write {}/{name}: {error}", folder.display());
    }
}

fn holder(file: &mut File) -> String {
    let mut text = String::new();
    let read = file.take(200).read_to_string(&mut text);
    match (read, text.trim()) {
        (Ok(_), said) if !said.is_empty() => said.to_owned(),
        _ => "process".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_lock_is_exclusive() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("a/b");
        let first = lock(&path).expect("is free");
        let error = lock(&path).expect_err("is taken").to_string();
        let pid = format!("(pid {})", std::process::id());
        assert!(error.contains(&pid) && error.contains("a/b"), "{error}");
        drop(first);
        lock(&path).expect("is free again");
    }

    #[test]
    fn the_error_names_a_folder_that_cannot_be_created() {
        let error = lock(Path::new("/proc/nothing/here")).expect_err("cannot be created");
        assert!(error.to_string().contains("/proc/nothing/here"), "{error}");
    }
}
