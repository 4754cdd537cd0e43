//! Decides from mount options and open flags which reads update atime. The client decides how often
//! (relatime).

use nix::mount::MsFlags;

/// The kinds of read that update atime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counted {
    files: bool,
    directories: bool,
}

impl Counted {
    /// Derives the rule from mount flags. The reads of a read-only mount count, as on an NFS server.
    pub(crate) fn of(flags: MsFlags) -> Counted {
        let files = !flags.contains(MsFlags::MS_NOATIME);
        let directories = files && !flags.contains(MsFlags::MS_NODIRATIME);
        Counted { files, directories }
    }

    /// Whether reading a file opened with these flags updates atime.
    pub(crate) fn file(self, open_flags: i32) -> bool {
        self.files && open_flags & libc::O_NOATIME == 0
    }

    /// Whether reading a directory opened with these flags updates atime.
    pub(crate) fn directory(self, open_flags: i32) -> bool {
        self.directories && self.file(open_flags)
    }

    /// Whether reading a symbolic link updates atime.
    pub(crate) fn link(self) -> bool {
        self.files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_options_and_open_flags_control_atime() {
        let counted = |flags| {
            let counted = Counted::of(flags);
            let (reads, quiet) = (libc::O_RDONLY, libc::O_RDONLY | libc::O_NOATIME);
            assert!(!counted.file(quiet) && !counted.directory(quiet));
            (
                counted.file(reads),
                counted.directory(reads),
                counted.link(),
            )
        };
        assert_eq!(counted(MsFlags::MS_NOSUID), (true, true, true));
        assert_eq!(counted(MsFlags::MS_NODIRATIME), (true, false, true));
        assert_eq!(counted(MsFlags::MS_NOATIME), (false, false, false));
        assert_eq!(counted(MsFlags::MS_RDONLY), (true, true, true));
    }
}
