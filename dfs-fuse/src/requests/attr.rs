//! Converts attributes and timestamps between dfs and FUSE types.

use crate::ids;
use dfs_proto::{
    attr::{Attr, FileKind, MODE_MASK, SetAttr, SetTime},
    time::Timestamp,
};
use fuser::{FileAttr, FileType, INodeNo, TimeOrNow};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The reported st_blksize. It equals one piece, so that stdio and copy tools write whole pieces.
pub(crate) const IO_BYTES: u32 = 64 << 10;

const NANOS_PER_SECOND: u32 = 1_000_000_000;

/// The unit of st_blocks.
const STAT_BLOCK_BYTES: u64 = 512;

/// Converts an inode's attributes for the kernel.
pub(crate) fn to_kernel(attr: &Attr) -> FileAttr {
    FileAttr {
        ino: INodeNo(attr.inode.0),
        size: attr.size,
        blocks: attr.stored.div_ceil(STAT_BLOCK_BYTES),
        atime: system_time(attr.atime),
        mtime: system_time(attr.mtime),
        ctime: system_time(attr.ctime),
        crtime: system_time(attr.btime),
        kind: kind(attr.kind),
        perm: attr.mode,
        nlink: attr.links,
        uid: ids::user(attr.uid),
        gid: ids::group(attr.gid),
        rdev: attr.rdev,
        blksize: IO_BYTES,
        flags: 0,
    }
}

/// Returns the attributes of a negative entry. Inode 0 makes the kernel cache the name as absent.
pub(crate) fn absent() -> FileAttr {
    FileAttr {
        ino: INodeNo(0),
        size: 0,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: FileType::RegularFile,
        perm: 0,
        nlink: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 0,
        flags: 0,
    }
}

/// Converts a file kind for the kernel.
pub(crate) fn kind(kind: FileKind) -> FileType {
    match kind {
        FileKind::File => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Fifo => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

/// The permission bits of a mode.
pub(crate) fn permissions(mode: u32) -> u16 {
    u16::try_from(mode & u32::from(MODE_MASK)).expect("masked to twelve bits")
}

/// Converts a FUSE setattr request.
///
/// Under HANDLE_KILLPRIV_V2 the mount must clear set-user-id bits when `kill_suid_gid` is set, and
/// on every chown, even one that changes nothing. An empty setattr is chown(-1, -1).
pub(crate) fn to_set(
    asked: (Option<u32>, Option<u32>, Option<u32>, Option<u64>),
    atime: Option<TimeOrNow>,
    mtime: Option<TimeOrNow>,
    kill_suid_gid: bool,
) -> SetAttr {
    let (mode, uid, gid, size) = asked;
    let owned = uid.is_some() || gid.is_some();
    let nothing = !owned && mode.is_none() && size.is_none() && atime.is_none() && mtime.is_none();
    SetAttr {
        mode: mode.map(permissions),
        uid: uid.map(ids::user),
        gid: gid.map(ids::group),
        size,
        atime: atime.map(set_time),
        mtime: mtime.map(set_time),
        kill_privileges: owned || nothing || kill_suid_gid,
    }
}

/// The modification time that marks a nudge: a setattr that only raises an event for watchers.
pub(crate) const NUDGE_TIME: Timestamp = Timestamp {
    seconds: 1,
    nanos: 997_331_337,
};

pub(crate) fn is_nudge(set: &SetAttr) -> bool {
    *set == SetAttr {
        mtime: Some(SetTime::At(NUDGE_TIME)),
        ..SetAttr::default()
    }
}

fn set_time(time: TimeOrNow) -> SetTime {
    match time {
        TimeOrNow::Now => SetTime::Now,
        TimeOrNow::SpecificTime(time) => SetTime::At(moment(time)),
    }
}

/// The inverse of [`system_time`].
fn moment(time: SystemTime) -> Timestamp {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => Timestamp {
            seconds: i64::try_from(after.as_secs()).unwrap_or(i64::MAX),
            nanos: after.subsec_nanos(),
        },
        Err(before) => {
            let before = before.duration();
            // Nanoseconds count forward, also from a negative second.
            let nanos = (NANOS_PER_SECOND - before.subsec_nanos()) % NANOS_PER_SECOND;
            let seconds = before.as_secs() + u64::from(nanos != 0);
            Timestamp {
                seconds: 0i64.saturating_sub_unsigned(seconds),
                nanos,
            }
        }
    }
}

fn system_time(time: Timestamp) -> SystemTime {
    let whole = Duration::from_secs(time.seconds.unsigned_abs());
    let second = if time.seconds < 0 {
        UNIX_EPOCH.checked_sub(whole)
    } else {
        UNIX_EPOCH.checked_add(whole)
    };
    let exact = second.and_then(|s| s.checked_add(Duration::from_nanos(u64::from(time.nanos))));
    exact.unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_and_after_1970_round_trip() {
        for (seconds, nanos) in [(0, 0), (0, 5), (1 << 33, 999_999_999), (-1, 1), (-7, 0)] {
            let kept = moment(system_time(Timestamp { seconds, nanos }));
            assert_eq!(kept, Timestamp { seconds, nanos });
            let converted = system_time(kept);
            let nanos_since = match converted.duration_since(UNIX_EPOCH) {
                Ok(after) => i128::try_from(after.as_nanos()).expect("small"),
                Err(before) => -i128::try_from(before.duration().as_nanos()).expect("small"),
            };
            assert_eq!(nanos_since, kept.as_nanos());
        }
    }

    #[test]
    fn privileges_are_killed_as_the_kernel_would() {
        let kills = |mode, uid, size, flag| {
            to_set((mode, uid, None, size), None, None, flag).kill_privileges
        };
        assert!(!kills(Some(0o644), None, None, false));
        assert!(
            kills(None, Some(0), None, false),
            "chown clears for root too"
        );
        assert!(kills(None, None, None, false), "chown(-1, -1)");
        assert!(kills(None, None, Some(0), true));
        assert!(!kills(None, None, Some(0), false));
        let touch = to_set(
            (None, None, None, None),
            Some(TimeOrNow::Now),
            Some(TimeOrNow::Now),
            false,
        );
        assert!(!touch.kill_privileges);
    }

    #[test]
    fn modes_lose_their_file_type() {
        assert_eq!(permissions(0o104_755), 0o4755);
    }
}
