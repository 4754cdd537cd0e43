//! Fails a lookup in an outage without detaching the mounts on its name.
//!
//! An older kernel drops a cached entry, and the mounts below it, after each error but ENOMEM and EINTR.
//! A program that repeats the call gets EIO, because the directory's attributes have expired by then.

use crate::answer::Refuse;
use fuser::{Errno, ReplyEntry};
use std::{fs, sync::LazyLock};

/// The oldest Linux that was seen to keep the entry after EIO.
const KEEPS_SINCE: [u32; 2] = [7, 3];

static RELEASE: LazyLock<String> =
    LazyLock::new(|| fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default());

/// The reply to a lookup that may revalidate a cached entry.
pub(super) struct Lookup(pub(super) ReplyEntry);

impl Refuse for Lookup {
    /// A lasting refusal, as in a lost volume, stays EIO. A program would repeat the call for ever after EINTR.
    fn refuse(self, errno: Errno) {
        self.0.error(errno);
    }

    fn give_up(self, errno: Errno) {
        self.0.error(harmless(errno, &RELEASE));
    }
}

fn harmless(errno: Errno, release: &str) -> Errno {
    let numbers = release.split(|next: char| !next.is_ascii_digit());
    let drops = numbers
        .map_while(|text| text.parse::<u32>().ok())
        .lt(KEEPS_SINCE);
    match drops && errno.code() == libc::EIO {
        true => Errno::EINTR,
        false => errno,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_kernel_gets_eintr_for_eio() {
        for (errno, release, sent) in [
            (Errno::EIO, "6.1.0-40-amd64\n", libc::EINTR),
            (Errno::EIO, "6.12.3", libc::EINTR),
            (Errno::ESTALE, "6.1.0", libc::ESTALE),
            (Errno::EIO, "7.3-rc1", libc::EIO),
            (Errno::EIO, "10.0.0", libc::EIO),
        ] {
            assert_eq!(harmless(errno, release).code(), sent, "{release}");
        }
    }
}
