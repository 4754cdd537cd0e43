//! Reads daemon logs, and finds panics and the WARN and ERROR lines that a test has not announced.
//!
//! A word announces each record whose message contains it, or whose module it names in full. The
//! constants list the words that each kind of fault can provoke.

use serde_json::Value;
use std::{fs, path::Path};

/// The master is killed, frozen or cut off, and returns before a session or a request expires.
pub const MASTER_DOWN: &[&str] = &[
    "no master",
    "connection refused",
    "connection closed",
    "cannot open a session; retrying",
    "deferred changes cannot be sent; retrying",
    "cannot be flushed; retrying",
    "other mounts read stale data until",
    "unlock after close failed; retrying",
    "lock handover timed out",
    "could not close files at the master; retrying",
    "moving on to another block",
    "order failed",
];

/// A minion is killed, frozen, slow or cut off.
pub const MINION_DOWN: &[&str] = &[
    "minion is dead",
    "no master",
    "connection refused",
    "connection closed",
    "a replica cannot be read",
    "a check found a replica missing",
    "deferred changes will be sent late",
    "cannot be flushed; retrying",
    "other mounts read stale data until",
    "moving on to another block",
    "order failed",
];

/// A mount is killed, frozen or cut off. One that resumes too late also logs [`SESSION_LOST`].
pub const MOUNT_DOWN: &[&str] = &[
    "connection refused",
    "connection closed",
    "moving on to another block",
    "order failed",
];

/// A living mount loses its session and its locks, and sends its changes late.
pub const SESSION_LOST: &[&str] = &[
    "session ended",
    "open file lost",
    "written bytes are lost",
    "deferred changes will be sent late",
    "unsent changes cannot be",
    "are set aside",
    "wait on this machine",
    "cannot open a session; retrying",
    "deferred changes cannot be sent; retrying",
    "cannot be flushed; retrying",
    "other mounts read stale data until",
    "unlock after close failed; retrying",
    "lock handover timed out",
    "could not close files at the master; retrying",
    "flush at shutdown failed",
    "dfs_fuse::requests::answer",
];

/// System calls on a mount fail with EIO or time out.
pub const CALLS_FAIL: &[&str] = &["dfs_fuse::requests::answer"];

/// Replicas move or are deleted while a mount reads them.
pub const REPLICAS_MOVE: &[&str] = &[
    "a replica cannot be read",
    "moving on to another block",
    "order failed",
];

/// A minion's files are corrupt, truncated or missing.
pub const DAMAGE: &[&str] = &[
    "a replica cannot be read",
    "a replica is damaged",
    "a block cannot be read",
    "a block file belongs to another block",
    "a client read damaged bytes",
    "a check found a",
    "gave a false length",
    "rebuilding the standby copy",
    "the standby copy is",
    "the standby copy of the master's log cannot be read",
    "moving on to another block",
    "order failed",
];

/// A minion's disk fails. Its replicas also log [`DAMAGE`].
pub const DISK_FAILED: &[&str] = &[
    "disk out of service",
    "not scrubbed: its disk does not answer",
    "cannot remove a partial copy",
    "no disk has free space for a standby copy",
];

/// The disk of the master or of a minion is full.
pub const DISK_FULL: &[&str] = &[
    "the disk of the master is full",
    "cannot reserve space for deletes",
    "housekeeping failed and will be retried",
    "no disk has free space for a standby copy",
    "deferred changes cannot be sent; retrying",
    "cannot be flushed; retrying",
    "other mounts read stale data until",
    "moving on to another block",
    "order failed",
];

/// A daemon refuses to start, or stops with an error.
pub const FATAL: &[&str] = &[
    "dfs_host::logs",
    "a standby copy is ahead of this master's log",
    "this master was replaced by a later one",
];

/// The severity of a line.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    /// INFO or lower.
    Info,
    /// An anomaly that the daemon survived.
    Warn,
    /// An error that needs an operator, or output that is not a log line, such as a panic.
    Error,
}

/// A line of a log.
#[derive(Clone, Debug)]
pub struct Line {
    /// The severity.
    pub level: Level,
    /// The whole line.
    pub text: String,
}

/// Parses a JSON log. A last line that the daemon is still writing is omitted.
pub fn lines(log: &Path) -> Vec<Line> {
    let text = fs::read_to_string(log).unwrap_or_default();
    text.split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'))
        .filter(|line| !line.trim().is_empty())
        .map(|line| Line {
            level: level(line),
            text: line.to_owned(),
        })
        .collect()
}

fn level(line: &str) -> Level {
    let parsed = serde_json::from_str::<Value>(line).ok();
    let said = parsed
        .as_ref()
        .and_then(|line| line.get("level"))
        .and_then(|level| level.as_str());
    match said {
        Some("TRACE" | "DEBUG" | "INFO") => Level::Info,
        Some("WARN") => Level::Warn,
        _ => Level::Error,
    }
}

/// fuser logs this when it replies to an asynchronous close while the mount is being detached.
const LATE_ANSWER: &str = "Failed to send FUSE reply: No such file or directory";

/// Timeout warnings that daemons log when the host stalls for a few seconds.
const LATE: [&str; 2] = [
    "minion is suspect",
    "no master: the request exceeded its deadline",
];

/// The reasons that a writer logs for switching blocks after such a stall.
const LATE_APPEND: [&str; 5] = [
    "did not answer within",
    "no answer within",
    "the request timed out",
    "an append took more than",
    "the append starts beyond them",
];

/// Whether a line only reports a delay. The tests themselves check that the work completed.
fn is_late(text: &str) -> bool {
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    text.contains(LATE_ANSWER)
        || has(&LATE)
        || text.contains("moving on to another block") && has(&LATE_APPEND)
}

/// Whether a line is a log record that reports a delay or matches one of the `announced` words.
fn is_excused(line: &str, announced: &[String]) -> bool {
    let record = serde_json::from_str::<Value>(line).unwrap_or_default();
    let (Some(message), Some(module)) = (record["message"].as_str(), record["target"].as_str())
    else {
        // An error in the settings precedes the choice of a format.
        return line.starts_with("error: ") && announced.iter().any(|word| line.contains(word));
    };
    let matches = |word: &String| message.contains(word) || module == word;
    is_late(message) || announced.iter().any(matches)
}

/// Returns the WARN and ERROR records that match none of the `announced` words, and all output that
/// is not a record.
///
/// # Panics
/// If a word is blank, because it would match every record.
pub fn unannounced(log: &Path, announced: &[String]) -> Vec<String> {
    let is_blank = |word: &String| word.trim().is_empty();
    assert!(!announced.iter().any(is_blank), "a blank word is announced");
    let loud = lines(log)
        .into_iter()
        .filter(|line| line.level > Level::Info);
    let texts = loud.map(|line| line.text);
    texts.filter(|text| !is_excused(text, announced)).collect()
}

/// Fails the test if a log of any format, or a folder of logs, reports a panic. Does nothing in a
/// test that is already failing, so that `drop` can call it.
pub fn assert_no_panic(logs: &Path) {
    if std::thread::panicking() {
        return;
    }
    for log in fs::read_dir(logs).into_iter().flatten().flatten() {
        assert_no_panic(&log.path());
    }
    let text = fs::read_to_string(logs).unwrap_or_default();
    if let Some(at) = text.find("panicked at ") {
        let report: Vec<&str> = text[at..].lines().take(40).collect();
        panic!("{}: {}", logs.display(), report.join("\n"));
    }
}

/// The last lines of a log.
pub fn tail(log: &Path, count: usize) -> String {
    let lines = lines(log);
    let from = lines.len().saturating_sub(count);
    lines[from..]
        .iter()
        .map(|line| format!("    {}\n", line.text))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::NamedTempFile;

    const RECORD: &str = r#"{"level":"WARN","message":"order failed","target":"dfs_master::a"}"#;
    const PANIC: &str = "thread 'main' panicked at src/a.rs:1:1:";

    fn log_of(line: &str) -> NamedTempFile {
        let log = NamedTempFile::new().expect("a file");
        fs::write(&log, format!("{line}\n")).expect("is written");
        log
    }

    fn passes(line: &str, word: &str) -> bool {
        unannounced(log_of(line).path(), &[word.to_owned()]).is_empty()
    }

    #[test]
    fn a_word_excuses_only_records_with_that_message_or_module() {
        assert!(passes(RECORD, "order") && passes(RECORD, "dfs_master::a"));
        assert!(!passes(RECORD, "master") && !passes(RECORD, "WARN"));
        assert!(!passes(PANIC, "panicked") && !passes(LATE[0], LATE[0]));
    }

    #[test]
    #[should_panic(expected = "a blank word")]
    fn the_empty_word_is_rejected() {
        passes(RECORD, "");
    }

    #[test]
    #[should_panic(expected = "src/a.rs:1:1")]
    fn a_logged_panic_fails_the_test() {
        assert_no_panic(log_of(PANIC).path());
    }
}
