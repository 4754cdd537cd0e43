//! Reads daemon logs, and finds the WARN and ERROR lines that a test has not announced.

use std::{fs, path::Path};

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

/// Parses a JSON log.
pub fn lines(log: &Path) -> Vec<Line> {
    let text = fs::read_to_string(log).unwrap_or_default();
    text.lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| Line {
            level: level(line),
            text: line.to_owned(),
        })
        .collect()
}

fn level(line: &str) -> Level {
    let parsed = serde_json::from_str::<serde_json::Value>(line).ok();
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
const LATE: [&str; 4] = [
    "minion is suspect",
    "timed out; reads may be stale",
    "invalidation of overwritten pages timed out",
    "no master: the request exceeded its deadline",
];

/// The reasons that a writer logs for switching blocks after such a stall.
const LATE_APPEND: [&str; 4] = [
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

/// Returns the WARN and ERROR lines that contain none of the `announced` words.
pub fn unannounced(log: &Path, announced: &[String]) -> Vec<String> {
    let loud = lines(log)
        .into_iter()
        .filter(|line| line.level > Level::Info);
    let texts = loud.map(|line| line.text);
    texts
        .filter(|text| !is_late(text))
        .filter(|text| !announced.iter().any(|word| text.contains(word.as_str())))
        .collect()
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
