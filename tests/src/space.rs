//! Temporary folders for tests, and small loop-mounted disks that can fill up.
//!
//! Folder names contain the owner's process id. The next test can therefore remove the folders and
//! mounts that a killed test left behind.

use crate::{kernel, shell};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
};

const PREFIX: &str = "dfs-tests-";

/// A folder for one test, removed at its end.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
}

impl Folder {
    /// A new empty folder.
    pub fn new() -> Folder {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let root = std::env::temp_dir();
        if COUNT.load(Ordering::Relaxed) == 0 {
            clear_left_behind(&root);
        }
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = root.join(format!("{PREFIX}{}-{count}", std::process::id()));
        fs::create_dir_all(&path).expect("the temporary directory is writable");
        Folder { path }
    }

    /// The folder's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Default for Folder {
    fn default() -> Folder {
        Folder::new()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("DFS_KEEP").is_some() {
            eprintln!("test folder preserved: {}", self.path.display());
            return;
        }
        clear(&self.path);
    }
}

/// Removes folders of test processes that are gone.
fn clear_left_behind(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        let owner = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split('-').next());
        if let Some(pid) = owner
            && !Path::new("/proc").join(pid).exists()
        {
            clear(&entry.path());
        }
    }
}

/// Unmounts everything below a folder and removes it.
fn clear(path: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let below = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    let mut below: Vec<&str> = below
        .filter(|point| Path::new(point).starts_with(path))
        .collect();
    below.reverse();
    for point in below {
        let _ = kernel::detach(Path::new(point));
    }
    if let Err(error) = fs::remove_dir_all(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        eprintln!("cannot remove {}: {error}", path.display());
    }
}

/// A small loop-mounted file system, removed on drop.
#[derive(Debug)]
pub struct SmallDisk {
    point: PathBuf,
    /// A removed file with the space by which the file system had to be larger.
    padding: Option<fs::File>,
}

impl SmallDisk {
    /// Mounts a new disk of `mebibytes` at `point`, backed by a file beside it. Needs root.
    /// `DFS_TEST_DISK` names another file system than ext4.
    pub fn new(point: &Path, mebibytes: u64) -> SmallDisk {
        let kind = std::env::var("DFS_TEST_DISK");
        SmallDisk::of(kind.as_deref().unwrap_or("ext4"), point, mebibytes)
    }

    /// Like [`SmallDisk::new`], with this file system.
    pub fn of(kind: &str, point: &Path, mebibytes: u64) -> SmallDisk {
        let (options, extra) = match kind.starts_with("ext") {
            true => ("-m 0 -F", 0),
            false => ("", 300),
        };
        let image = point.with_extension(kind);
        let file = fs::File::create(&image).expect("a file beside the mount point");
        file.set_len((mebibytes + extra) << 20)
            .expect("a sparse file takes no space");
        fs::create_dir_all(point).expect("a mount point");
        shell::ok(&format!(
            "PATH=$PATH:/sbin:/usr/sbin mkfs.{kind} -q {options} {image:?} && mount -o loop {image:?} {point:?}"
        ));
        // The loop device holds the file open until the unmount.
        fs::remove_file(image).expect("was just made");
        let mut disk = SmallDisk {
            point: point.to_path_buf(),
            padding: None,
        };
        if extra > 0 {
            let padding = disk.fill(mebibytes << 20);
            disk.padding = fs::File::open(&padding).ok();
            fs::remove_file(padding).expect("was just made");
        }
        disk
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.point
    }

    /// Discards all that is not synced, as a power cut does. The disk's users must have been killed.
    pub fn cut_power(&self) {
        let point = &self.point;
        // The open descriptor keeps the loop device.
        shell::ok(&format!(
            "PATH=$PATH:/sbin:/usr/sbin; device=$(findmnt -no SOURCE {point:?}); exec 3< $device
             xfs_io -x -c shutdown {point:?}
             until umount {point:?}; do sleep 0.02; done; mount $device {point:?}"
        ));
    }

    /// Fills the disk until `leave` bytes are free. Returns the ballast file, for later removal.
    pub fn fill(&self, leave: u64) -> PathBuf {
        let (free, _, _) = kernel::statfs(&self.point).expect("a mounted disk answers");
        let ballast = self.point.join("ballast");
        let file = fs::File::create(&ballast).expect("the ballast file is created");
        let bytes = free.saturating_sub(leave);
        // btrfs reports more free space than it can allocate.
        let mut sizes = (1..=bytes.max(1)).rev().step_by(1 << 20);
        assert!(sizes.any(|size| kernel::fallocate(&file, 0, 0, size).is_ok()));
        ballast
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = kernel::detach(&self.point);
    }
}
