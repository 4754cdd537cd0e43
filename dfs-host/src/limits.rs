//! Raises the process's limit on open file descriptors.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit. The usual soft limit of 1024 exists for
/// programs that use select(2).
pub fn open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_NOFILE, most, most));
    if let Err(error) = raised {
        tracing::debug!("cannot raise the limit on open files: {error}");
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
