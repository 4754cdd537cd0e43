//! Sets the process's limits on open files and core dumps.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::num::NonZeroUsize;

/// Raises the soft limit on open files to the hard limit. The usual soft limit of 1024 exists for
/// programs that use select(2).
pub fn open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_NOFILE, most, most));
    if let Err(error) = raised {
        tracing::debug!("cannot raise the limit on open files: {error}");
    }
}

/// The number of files that a cache may hold open: `wanted`, or a quarter of the process's limit.
/// Links and files in use need the rest.
pub fn cached_files(wanted: NonZeroUsize) -> NonZeroUsize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(now, _)| now);
    let share = usize::try_from(limit / 4).unwrap_or(usize::MAX);
    NonZeroUsize::new(share).map_or(NonZeroUsize::MIN, |share| share.min(wanted))
}

/// Excludes the process's memory from core dumps, because it holds keys and file contents (T9).
///
/// The kernel ignores the size limit when it pipes a dump to a program, but obeys the filter.
/// `PR_SET_DUMPABLE` would also hide /proc/PID from the process's own user.
pub fn no_core_dumps() {
    let limited = getrlimit(Resource::RLIMIT_CORE)
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_CORE, 0, most));
    let filtered = std::fs::write("/proc/self/coredump_filter", "0");
    if let Err(error) = filtered.and(limited.map_err(Into::into)) {
        tracing::debug!("cannot restrict core dumps: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_limit() {
        open_files();
        let (now, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("is known");
        assert_eq!(now, most);
    }
}
