//! Finds the cause of a failure in restic's error lines, because its exit code is 1 for all of them.
//!
//! A full storage leads to a prune, and damage makes later backups partial. Both therefore need evidence,
//! and an unknown error counts as neither.

/// The errors of a connection that has ended, from SFTP, rclone and HTTP.
const BROKEN_LINK: [&str; 11] = [
    "connection lost",
    "ssh command exited",
    "connection already closed",
    "connection reset",
    "connection refused",
    "broken pipe",
    "i/o timeout",
    "request timeout",
    "network is unreachable",
    "no route to host",
    "no such host",
];

/// restic reconnects neither to SFTP nor to rclone, but retries these errors for 15 minutes.
const ENDED_LINK: [&str; 2] = ["connection lost", "connection already closed"];

/// The errors of a storage without room. OpenSSH reports a quota only as a general failure.
const NO_ROOM: [&str; 10] = [
    "no space left",
    "quota",
    "insufficient storage",
    "insufficient space",
    "not enough space",
    "minimum free",
    "cap exceeded",
    "response (507)",
    "response (413)",
    "ssh_fx_failure",
];

/// The errors of stored bytes, which no link can cause.
const WRONG_BYTES: [&str; 3] = [
    "ciphertext verification failed",
    "unexpected file size",
    "input/output error",
];

/// The evidence in the error lines of one call.
#[derive(Debug, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "one call can show each of them"
)]
pub(super) struct Signs {
    /// A request has failed with a broken connection, and no retry can succeed.
    pub(super) has_broken_link: bool,
    /// The storage has refused data for lack of space, or for a quota.
    pub(super) lacks_room: bool,
    has_futile_retry: bool,
    has_failed_read: bool,
    has_failed_listing: bool,
    has_wrong_bytes: bool,
    lacks_pack: bool,
    has_bad_verdict: bool,
}

impl Signs {
    /// Takes a line about the repository.
    pub(super) fn note(&mut self, line: &str) {
        let line = line.to_lowercase();
        // The repository's path may contain any word.
        let words = line.split(' ').filter(|word| word.matches('/').count() < 2);
        let cause = Vec::from_iter(words).join(" ");
        let names = |signs: &[&str]| signs.iter().any(|sign| cause.contains(sign));
        // ssh prints the storage's banner, and rclone also logs the requests that it retries.
        if line.starts_with("subprocess ") {
            return;
        }
        self.lacks_room |= names(&NO_ROOM);
        let is_final = !line.contains("returned error, retrying");
        if line.starts_with("rclone: ") || !is_final && !names(&ENDED_LINK) {
            return;
        }
        self.has_futile_retry |= !is_final && !self.has_broken_link;
        let has_failed = |request| line.starts_with(request) && line.contains(") failed: ");
        self.has_broken_link |= names(&BROKEN_LINK);
        self.has_failed_read |= has_failed("load(") || has_failed("stat(");
        self.has_failed_listing |= has_failed("list(");
        self.has_wrong_bytes |= names(&WRONG_BYTES);
        self.lacks_pack |= line.starts_with("pack ") && line.ends_with(": does not exist");
        self.has_bad_verdict |= line.contains("repository contains errors");
    }

    /// Whether restic has just begun to retry on a connection that is gone. One interrupt ends that.
    pub(super) fn take_futile_retry(&mut self) -> bool {
        std::mem::take(&mut self.has_futile_retry)
    }

    /// Whether a check has found damage. restic also calls each file damaged that it could not fetch.
    pub(super) fn show_damage(&self) -> bool {
        let has_read_all =
            !(self.has_failed_read || self.has_failed_listing || self.has_broken_link);
        // After a failed listing, restic reports every pack as missing.
        let is_proven = self.has_wrong_bytes
            || self.lacks_pack && !self.has_failed_listing && !self.has_broken_link;
        self.has_bad_verdict && (has_read_all || is_proven)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(lines: &str) -> Signs {
        let mut signs = Signs::default();
        lines.lines().for_each(|line| signs.note(line));
        signs
    }

    #[test]
    fn only_an_error_about_space_shows_a_full_storage() {
        for (error, lacks_room) in [
            ("Write /srv/quota/data/fe/fe507: connection lost", false),
            ("ssh command exited: exit status 255", false),
            (
                "unexpected HTTP response (503): 503 Service Unavailable",
                false,
            ),
            ("client.PutObject: Access Denied.", false),
            ("sftp: no space left on device", true),
            ("write /r/data/fe/fe: disk quota exceeded", true),
            (
                "Write /r/data/fe/fe: sftp: \"Failure\" (SSH_FX_FAILURE)",
                true,
            ),
            (
                "unexpected HTTP response (507): 507 Insufficient Storage",
                true,
            ),
            ("client.PutObject: Bucket quota exceeded", true),
        ] {
            let signs = of(&format!("Save(<data/507>) failed: {error}"));
            assert_eq!(signs.lacks_room, lacks_room, "{error}");
        }
        assert!(!of("subprocess ssh: Welcome. Your quota is 1 TB.").lacks_room);
    }

    #[test]
    fn a_file_that_was_not_fetched_shows_no_damage() {
        let cut = "Load(<data/d9>, 17, 0) failed: ssh command exited: exit status 255";
        let retried =
            "Load(<data/d9>, 17, 0) returned error, retrying after 1s: connection reset by peer";
        let absent = "Load(<data/d9>, 17, 0) failed: The specified key does not exist.";
        let rotten =
            "pack 97 contains 2 errors: [decrypting blob failed: ciphertext verification failed]";
        let (missing, tree) = ("pack d9: does not exist", "error for tree 4f:");
        for (lines, is_damaged) in [
            (&[cut, tree][..], false),
            (&["Load(<index/1>, 0, 0) failed: an unknown error"], false),
            (&["List(data) failed: connection lost", missing], false),
            (&[retried, tree], true),
            (&[missing, absent], true),
            (&[rotten, cut], true),
        ] {
            let lines = lines.join("\n") + "\nFatal: repository contains errors";
            assert_eq!(of(&lines).show_damage(), is_damaged, "{lines}");
        }
        assert!(!of("Fatal: failed to refresh lock in time").show_damage());
        assert!(of(cut).has_broken_link && !of(retried).has_broken_link);
    }
}
