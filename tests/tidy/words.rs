//! Rejects banned words in identifiers, and extracts function and test names for other rules.

use crate::{
    none,
    source::{Source, Token, sources},
};

/// Vague words and synonyms of project terms, each with its replacement.
const BANNED: &[(&str, &str)] = &[
    ("node", "minion, master, machine or inode"),
    ("worker", "its role: committer, flusher, dialer"),
    ("server", "master, minion or service"),
    ("manager", "its responsibility"),
    ("util", "the domain's word for it"),
    ("utils", "the domain's word for it"),
    ("helper", "the domain's word for it"),
    ("helpers", "the domain's word for it"),
    ("chunk", "piece, block or extent"),
    ("namenode", "master"),
    ("datanode", "minion"),
    ("gc", "collect or garbage"),
];

/// External identifiers that contain a banned word. No identifier of this project belongs here.
const OTHERS: &[(&str, &str)] = &[
    ("tokio_util", "crate"),
    ("hyper_util", "crate"),
    ("http_body_util", "crate"),
    ("INTERNAL_SERVER_ERROR", "hyper::StatusCode"),
    ("server", "tarpc::server"),
    ("Server", "tarpc::client::RpcError"),
    ("ServerError", "tarpc"),
    ("server_metrics", "openraft::Raft"),
    ("ServerAuth", "rcgen"),
    ("split_first_chunk", "std"),
    ("split_last_chunk", "std"),
    ("split_last_chunk_mut", "std"),
    ("chunk_by", "std"),
    ("chunk_by_mut", "std"),
    ("first_chunk", "std"),
    ("util", "tracing_subscriber::util"),
    ("chunk", "bytes::Buf"),
    ("num_workers", "tokio::runtime::RuntimeMetrics"),
    ("worker_threads", "tokio::runtime::Builder"),
];

/// Paths where a banned word belongs to another crate: openraft calls masters nodes, and rustls
/// calls the accepting end a server.
const EXEMPT_PATHS: &[(&str, &str)] = &[
    ("dfs-trust/src/tls", "server"),
    ("dfs-kubernetes/", "node"),
    ("dfs-master/src/daemon/group_tests", "node"),
    ("dfs-master/src/raft/", "node"),
    ("dfs-proto/src/log/record.rs", "node"),
];

/// The words of an identifier: `BlockCache`, `block_cache` and `BLOCK_CACHE` have the same two.
pub(crate) fn split(identifier: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut before_lower = false;
    for letter in identifier.chars() {
        if letter == '_' || (letter.is_uppercase() && before_lower) {
            words.push(String::new());
        }
        before_lower = letter.is_lowercase() || letter.is_ascii_digit();
        if letter != '_' {
            let word = words.last_mut().expect("begins with one");
            word.extend(letter.to_lowercase());
        }
    }
    words
}

#[test]
fn vague_words_are_not_used() {
    let mut findings = Vec::new();
    for source in sources() {
        if source.path.starts_with("tests/tidy/") {
            continue;
        }
        let names = source.path.split(['/', '.', '-']).map(|name| (1, name));
        let words = source
            .tokens
            .iter()
            .filter_map(|(line, token)| Some((*line, token.word()?)));
        for (line, identifier) in names.chain(words) {
            if OTHERS.iter().any(|(other, _)| *other == identifier) {
                continue;
            }
            for word in split(identifier) {
                if EXEMPT_PATHS
                    .iter()
                    .any(|(prefix, is)| source.path.starts_with(prefix) && *is == word)
                {
                    continue;
                }
                if let Some((_, instead)) = BANNED.iter().find(|(banned, _)| *banned == word) {
                    findings.push(format!(
                        "{}:{line}: `{identifier}`: say {instead}; if the name is another crate's, \
                         list it in OTHERS of the tidy test",
                        source.path
                    ));
                }
            }
        }
    }
    findings.dedup();
    none(findings);
}

#[test]
fn identifiers_are_split_into_words() {
    assert_eq!(split("InodeTable"), ["inode", "table"]);
    assert_eq!(split("GC_LIMIT"), ["gc", "limit"]);
    assert_eq!(split("mknod"), ["mknod"]);
}

/// Names of all functions of a source.
pub(crate) fn functions(source: &Source) -> impl Iterator<Item = &str> {
    source
        .tokens
        .windows(2)
        .filter(|pair| pair[0].1 == Token::Word("fn".to_owned()))
        .filter_map(|pair| pair[1].1.word())
}

/// The tests that a line of a document names: `Test: `a`, `b``. The last part of a path counts.
pub(crate) fn tests_named(line: &str) -> impl Iterator<Item = &str> {
    let list = line.trim_start().trim_start_matches('*');
    let list = list.strip_prefix("Test: ").or(list.strip_prefix("Tests: "));
    let quoted = list.unwrap_or_default().split('`').skip(1).step_by(2);
    quoted.map(|path| path.rsplit("::").next().expect("has a last part"))
}
