//! Finds the inodes of a mount that programs watch. The kernel shows them only in /proc.

use crate::top;
use dfs_proto::id::InodeId;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

/// Returns each user's watched inodes of the device `MAJOR:MINOR`, and the processor time of the search. Blocks.
pub(super) fn find(device: &str) -> (BTreeMap<u32, BTreeSet<InodeId>>, Duration) {
    let (before, mut watched) = (used(), BTreeMap::<_, BTreeSet<_>>::new());
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let is_process = |entry: &fs::DirEntry| {
        entry
            .file_name()
            .as_encoded_bytes()
            .iter()
            .all(u8::is_ascii_digit)
    };
    for process in entries(Path::new("/proc"))
        .filter(is_process)
        .map(|entry| entry.path())
    {
        for descriptor in entries(&process.join("fd")) {
            if fs::read_link(descriptor.path())
                .is_ok_and(|to| to.as_os_str() == "anon_inode:inotify")
                && let Ok(text) =
                    fs::read_to_string(process.join("fdinfo").join(descriptor.file_name()))
            {
                let user = fs::metadata(&process).map_or(0, |folder| folder.uid());
                let own = watched.entry(user).or_default();
                own.extend(text.lines().filter_map(|line| watched_in(line, device)));
            }
        }
    }
    (watched, used().saturating_sub(before))
}

fn used() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_THREAD);
    let micros = usage.map_or(0, |usage| {
        (usage.user_time() + usage.system_time()).num_microseconds()
    });
    Duration::from_micros(micros.unsigned_abs())
}

/// Parses a line of proc_pid_fdinfo(5). Inodes of snapshots have the top bit, and never change.
fn watched_in(line: &str, device: &str) -> Option<InodeId> {
    let field = |name| {
        u64::from_str_radix(
            line.split(' ').find_map(|word| word.strip_prefix(name))?,
            16,
        )
        .ok()
    };
    let (on, inode, (major, minor)) = (field("sdev:")?, field("ino:")?, device.split_once(':')?);
    let is_here = major.parse() == Ok(on >> 20) && minor.parse() == Ok(on & 0xf_ffff);
    (is_here && inode >> 63 == 0).then(|| top::inode(fuser::INodeNo(inode)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_watches_of_the_mounts_device_count() {
        let line = "inotify wd:1 ino:1f sdev:12c mask:2 ignored_mask:0";
        assert_eq!(watched_in(line, "0:300"), Some(InodeId(31)));
        assert_eq!(watched_in(line, "1:44"), None);
        assert_eq!(watched_in("ino:\t1057", "0:300"), None);
    }
}
