//! Enforces every style rule of CONTRIBUTING.md that can be checked mechanically.
//!
//! Each message names the location and the remedy. Change a wrong rule here, with the reason,
//! instead of working around it.

mod graph;
mod layers;
mod prose;
mod source;
mod words;

use source::{Source, sources, top};
use std::fs;

const LINES_MAX: usize = 600;

/// Files that predate the length limit, each with its own maximum. Lower the number as the file
/// shrinks, and remove the entry once it is within the limit.
const LONG_FILES: &[(&str, usize)] = &[];

/// The files that may use `unsafe`, for kernel or C library calls without a safe form. Each use
/// needs a `SAFETY:` comment.
const UNSAFE_FILES: &[&str] = &[
    "dfs-host/src/disk/syscalls.rs",
    "dfs-meta/src/tables/txn/lmdb.rs",
    "tests/hostile/src/allocator.rs",
    "tests/src/kernel.rs",
    "tests/tests/sim/machine.rs",
];

/// Dependencies confined to the listed paths, so that they stay replaceable.
const CONFINED_CRATES: &[(&str, &[&str])] = &[
    ("openraft", &["dfs-master/src/raft/"]),
    ("heed", &["dfs-meta/src/tables/txn"]),
    (
        "fuser",
        &["dfs-fuse/", "tests/src/", "tests/tests/e2e/kernel.rs"],
    ),
];

/// Fails with all findings at once, if there are any.
fn none(findings: Vec<String>) {
    assert!(
        findings.is_empty(),
        "\n{}\n({} in all; the rules are in CONTRIBUTING.md)",
        findings.join("\n"),
        findings.len()
    );
}

#[test]
fn every_file_has_module_documentation() {
    let mute = |source: &&Source| !source.text.starts_with("//! ");
    none(
        sources()
            .iter()
            .filter(mute)
            .map(|source| {
                format!(
                    "{}:1: begin with `//!`: state the file's purpose, invariant and scope",
                    source.path
                )
            })
            .collect(),
    );
}

#[test]
fn files_stay_short() {
    let mut findings = Vec::new();
    for source in sources() {
        let lines = source.text.lines().count();
        let excepted = LONG_FILES.iter().find(|(path, _)| *path == source.path);
        match excepted {
            Some((_, most)) if lines > *most => findings.push(format!(
                "{}: {lines} lines, above its limit of {most}: split it",
                source.path
            )),
            Some(_) if lines <= LINES_MAX => findings.push(format!(
                "{}: {lines} lines, within the limit: take it out of LONG_FILES",
                source.path
            )),
            None if lines > LINES_MAX => findings.push(format!(
                "{}: {lines} lines, the limit is {LINES_MAX}: split it by responsibility, or \
                 move its tests to a sibling `x_tests.rs`",
                source.path
            )),
            _ => {}
        }
    }
    none(findings);
}

#[test]
fn nothing_is_left_to_do_later() {
    let mut findings = Vec::new();
    for source in sources() {
        if source.path.starts_with("tests/tidy/") {
            continue;
        }
        for (line, comment) in &source.comments {
            if ["TODO", "FIXME", "XXX"]
                .iter()
                .any(|mark| comment.contains(mark))
            {
                findings.push(format!(
                    "{}:{line}: do it now, or open an issue: marks in the code are never read",
                    source.path
                ));
            }
            if is_code(comment) {
                findings.push(format!(
                    "{}:{line}: code in a comment: delete it, the history keeps it",
                    source.path
                ));
            }
        }
        for pair in source.tokens.windows(2) {
            let (line, token) = &pair[0];
            if pair[1].1.is('!') && matches!(token.word(), Some("todo" | "unimplemented")) {
                findings.push(format!("{}:{line}: implement this stub", source.path));
            }
        }
    }
    none(findings);
}

/// Whether a line comment holds a statement and not a sentence. Documentation may show code.
fn is_code(comment: &str) -> bool {
    let Some(text) = comment.strip_prefix("//") else {
        return false;
    };
    if text.starts_with(['/', '!']) {
        return false;
    }
    let text = text.trim();
    let starts = [
        "use ",
        "pub ",
        "let ",
        "fn ",
        "mod ",
        "impl ",
        "#[",
        "return ",
        "assert",
        "self.",
        "println!",
        "eprintln!",
    ];
    let opens = text.ends_with('{')
        && ["if ", "for ", "match "]
            .iter()
            .any(|s| text.starts_with(s));
    let ends = text.ends_with(';') || text.ends_with('{') || text.ends_with("},");
    matches!(text, "}" | "};" | "})" | "});")
        || opens
        || (ends && starts.iter().any(|s| text.starts_with(s)))
}

#[test]
fn commented_out_code_is_distinguished_from_prose() {
    assert!(is_code("// let x = 3;"));
    assert!(is_code("//     }"));
    assert!(!is_code("// if it fails, the caller tries the next one;"));
    assert!(!is_code("/// let x = 3;"));
}

#[test]
fn unsafe_stands_only_in_named_files() {
    let mut findings = Vec::new();
    for source in sources() {
        let named = UNSAFE_FILES.contains(&source.path.as_str());
        let lines: Vec<usize> = source
            .tokens
            .iter()
            .filter(|(_, token)| token.word() == Some("unsafe"))
            .map(|(line, _)| *line)
            .collect();
        if let (false, Some(line)) = (named, lines.first()) {
            findings.push(format!(
                "{}:{line}: unsafe: find a safe call, or use one that a named file offers; \
                 otherwise list the file in UNSAFE_FILES with the reason in its head",
                source.path
            ));
        }
        let safety = |c: &&(usize, String)| c.1.contains("SAFETY:");
        if named && source.comments.iter().filter(safety).count() < lines.len() {
            findings.push(format!(
                "{}: each unsafe block says in a comment `SAFETY:` why it is sound",
                source.path
            ));
        }
    }
    none(findings);
}

#[test]
fn unsafe_features_of_openraft_are_not_used() {
    // G2 and G10 of dfs-master/src/raft/mod.rs.
    let banned = [
        "install_full_snapshot",
        "LeaseRead",
        "await_ready",
        "ensure_linearizable",
        "allow_log_reversion",
    ];
    let mut findings = Vec::new();
    for source in sources() {
        let words = source
            .tokens
            .iter()
            .filter_map(|(line, token)| Some((line, token.word()?)));
        for (line, word) in words.filter(|(_, word)| banned.contains(word)) {
            findings.push(format!(
                "{}:{line}: {word} can lose changes or confirm stale reads",
                source.path
            ));
        }
    }
    none(findings);
}

#[test]
fn replaceable_crates_stay_behind_their_facades() {
    let mut findings = Vec::new();
    for source in sources() {
        for (name, facades) in CONFINED_CRATES {
            if facades.iter().any(|facade| source.path.starts_with(facade)) {
                continue;
            }
            let is_named = |t: &&(usize, source::Token)| t.1.word() == Some(name);
            if let Some((line, _)) = source.tokens.iter().find(is_named) {
                findings.push(format!(
                    "{}:{line}: {name} is allowed only below {}: wrap it there, use the wrapper",
                    source.path,
                    facades.join(", ")
                ));
            }
        }
    }
    none(findings);
}

#[test]
fn promises_name_their_tests() {
    let (page, file) = ("docs/reference/semantics.md", "tests/promises.md");
    let [promises, text] =
        [page, file].map(|path| fs::read_to_string(top().join(path)).expect("is there"));
    let mut findings = badly_promised((file, &text), &sources());
    for heading in promises.lines().filter(|line| line.starts_with("### ")) {
        if !text.lines().any(|line| line == heading) {
            findings.push(format!(
                "{file} lacks \"{heading}\": add it, with its tests"
            ));
        }
    }
    for title in text.lines().filter_map(|line| line.strip_prefix("### ")) {
        if !promises.contains(&format!("## {title}\n")) {
            findings.push(format!("{file}: \"{title}\" is no heading of {page}"));
        }
    }
    none(findings);
}

fn badly_promised((file, text): (&str, &str), sources: &[Source]) -> Vec<String> {
    let tests: Vec<&str> = sources.iter().flat_map(words::functions).collect();
    let (mut findings, mut promise) = (Vec::new(), None);
    for (at, line) in text.lines().enumerate() {
        if let Some(title) = line.strip_prefix("### ") {
            findings.extend(promise.take());
            promise = Some(format!(
                "{file}: \"{title}\" names no test: add a line `Test: `name`` below it"
            ));
        }
        for name in words::tests_named(line) {
            promise = None;
            if !tests.contains(&name) {
                findings.push(format!(
                    "{file}:{}: no function `{name}` in any source: write the test, or \
                     name the one that holds the promise",
                    at + 1
                ));
            }
        }
    }
    findings.extend(promise);
    findings
}
