//! Rejects retired project terms and dead links, and limits vague wording in comments and documents.
//!
//! Text in backticks or in a fenced block quotes a name or an output, and is not checked.

use crate::{
    none,
    source::{Placed, Source, sources, top},
    words::split,
};
use std::{
    collections::{HashMap, HashSet},
    fs,
    sync::LazyLock,
};

/// The forms of each retired term, with its replacement. Terms that also have a standard meaning
/// (boot, race, line, ring, touch, rewrite, wear) cannot be checked mechanically.
const RETIRED: &[(&str, &str)] = &[
    ("absences", "negative cache"),
    ("audience audiences", "cache holder"),
    ("beat beats", "heartbeat"),
    ("climb climbs", "ancestors"),
    ("desk desks", "order queue"),
    ("door doors", "facade"),
    ("endangered thin", "under-replicated"),
    ("heal heals healed healing", "re-replicate or repair"),
    ("keeper keepers", "standby minion"),
    ("keepsake keepsakes", "standby copy"),
    ("mend mends mended mending", "repair or fix"),
    ("reclaim reclaims reclaimed reclaiming", "collect or free"),
    ("seat seats", "session entry"),
    ("shelf shelves", "catalog"),
    ("shun shuns shunned shunning", "eject"),
    ("vouch vouches vouched", "cache grant"),
    ("worn", "fragmented"),
];

/// Released identifiers that contain a retired term, each with the paths that may use it.
const RELEASED: &[(&str, &[&str])] = &[
    // The option `--beat-every`.
    ("beat_every", &["dfs-master/"]),
    // A call of the admin protocol.
    ("heal", &["dfs-proto/", "dfs-master/", "dfs-cli/"]),
    (
        "Heal",
        &[
            "dfs-host/src/admin_calls.rs",
            "dfs-master/src/service/",
            "dfs-master/src/access/",
            "tests/tests/e2e/trust/",
        ],
    ),
    // A value in the output of `dfs check --json`.
    ("Thin", &["dfs-cli/src/commands/check"]),
];

/// Groups of vague words, each with its remedy. A capitalized word counts only in that form, which
/// opens a sentence.
const VAGUE: &[(&str, &str)] = &[
    (
        "who whoever whom",
        "name the component: the mount, the caller",
    ),
    (
        "What",
        "open with the noun: \"Dirty data\", not \"What was written\"",
    ),
    (
        "tell tells told",
        "use the exact verb: notify, report, distinguish",
    ),
    (
        "nobody somebody everybody anybody",
        "name the component: no mount, any minion",
    ),
];

/// The number of lines in the whole project that may use each group of `VAGUE`.
const ALLOWANCE: usize = 10;

/// A line of prose.
struct Line {
    /// `path:line`.
    place: String,
    words: Vec<String>,
}

/// Splits the lines of one file into words, without quoted code.
fn prose<'t>(path: &str, lines: impl Iterator<Item = Placed<&'t str>>) -> Vec<Line> {
    let (mut found, mut fenced, mut quoted, mut previous) = (Vec::new(), false, false, 0);
    for (number, text) in lines {
        let text = text.trim_start_matches(['/', '!', ' ']);
        let fence = text.starts_with("```");
        fenced ^= fence;
        if fence || fenced || text.is_empty() {
            continue;
        }
        // A quotation may span lines, but ends with its paragraph.
        quoted &= number == previous + 1;
        previous = number;
        let mut words = Vec::new();
        for (index, part) in text.split('`').enumerate() {
            quoted ^= index > 0;
            if !quoted {
                words.extend(part.split(|c: char| !c.is_alphabetic()).map(str::to_owned));
            }
        }
        let place = format!("{path}:{number}");
        found.push(Line { place, words });
    }
    found
}

fn comments(source: &Source) -> Vec<Line> {
    let lines = source.comments.iter();
    prose(&source.path, lines.map(|(at, text)| (*at, text.as_str())))
}

fn document(path: &str, text: &str) -> Vec<Line> {
    prose(path, (1..).zip(text.lines()))
}

/// Returns all comments of `sources`, and all documents.
fn all_prose(sources: &[Source]) -> Vec<Line> {
    let mut lines: Vec<Line> = sources.iter().flat_map(comments).collect();
    for (path, text) in documents() {
        lines.extend(document(&path, &text));
    }
    lines
}

/// The path and text of each document in the repository root, below docs/ and directly in tests/.
fn documents() -> Vec<(String, String)> {
    let (mut found, mut folders) = (Vec::new(), vec![String::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(top().join(&folder)).expect("the folder is readable") {
            let entry = entry.expect("the folder is readable");
            let path = format!("{folder}{}", entry.file_name().to_string_lossy());
            if path.ends_with(".md") {
                let text = fs::read_to_string(entry.path()).expect("a document is UTF-8");
                found.push((path, text));
            } else if (path.starts_with("docs") || path == "tests") && entry.path().is_dir() {
                folders.push(format!("{path}/"));
            }
        }
    }
    found
}

/// Whether a link in the document at `path` leads to a file, and to a heading if it names one.
fn resolves(path: &str, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => top().join(path),
        _ => top().join(path).with_file_name(file),
    };
    let has_anchor = |line: &str| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let title = title.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        line.starts_with('#') && title.replace(' ', "-") == anchor
    };
    match anchor {
        "" => target.exists(),
        _ => fs::read_to_string(target).is_ok_and(|text| text.lines().any(has_anchor)),
    }
}

/// Whether the space-separated `forms` include `word`, as written or in lower case.
fn includes(forms: &str, word: &str) -> bool {
    let lower = word.to_lowercase();
    forms.split(' ').any(|form| form == word || form == lower)
}

fn replacement(word: &str) -> Option<&'static str> {
    static BY_FORM: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
        let terms = RETIRED.iter();
        terms
            .flat_map(|(forms, instead)| forms.split(' ').map(|form| (form, *instead)))
            .collect()
    });
    BY_FORM.get(word.to_lowercase().as_str()).copied()
}

fn is_released(name: &str, path: &str) -> bool {
    let allows = |paths: &[&str]| paths.iter().any(|prefix| path.starts_with(prefix));
    RELEASED.iter().any(|one| one.0 == name && allows(one.1))
}

/// Reports each name with a retired term once, at its first use in the file.
fn retired_in_names(source: &Source) -> Vec<String> {
    let path = &source.path;
    let file_names = path.split(['/', '.', '-']).map(|name| (1, name));
    let tokens = source.tokens.iter();
    let identifiers = tokens.filter_map(|(line, token)| Some((*line, token.word()?)));
    let (mut findings, mut seen) = (Vec::new(), HashSet::new());
    for (line, name) in file_names.chain(identifiers) {
        if seen.insert(name)
            && !is_released(name, path)
            && let Some(instead) = split(name).iter().find_map(|word| replacement(word))
        {
            findings.push(format!(
                "{path}:{line}: `{name}`: say {instead}; list a released name in RELEASED"
            ));
        }
    }
    findings
}

fn retired_in_prose(lines: &[Line]) -> Vec<String> {
    let mut findings = Vec::new();
    for Line { place, words } in lines {
        for word in words {
            if let Some(instead) = replacement(word) {
                findings.push(format!(
                    "{place}: \"{word}\": say {instead}; put a released name in backticks"
                ));
            }
        }
    }
    findings
}

fn vague(lines: &[Line]) -> Vec<String> {
    let mut findings = Vec::new();
    for (forms, remedy) in VAGUE {
        let uses = |line: &&Line| line.words.iter().any(|word| includes(forms, word));
        let places: Vec<&str> = lines.iter().filter(uses).map(|line| &*line.place).collect();
        if places.len() > ALLOWANCE {
            findings.push(format!(
                "\"{forms}\" on {} lines, the limit is {ALLOWANCE}: {remedy}\n  {}",
                places.len(),
                places.join("\n  ")
            ));
        }
    }
    findings
}

#[test]
fn retired_terms_are_not_used() {
    let sources = sources();
    let mut findings = retired_in_prose(&all_prose(&sources));
    findings.extend(sources.iter().flat_map(retired_in_names));
    none(findings);
}

#[test]
fn links_and_cited_pages_exist() {
    let mut findings = Vec::new();
    for (path, text) in documents() {
        let rests = text.split("](").skip(1);
        for link in rests.filter_map(|rest| rest.split(')').next()) {
            if !link.contains("://") && !resolves(&path, link) {
                findings.push(format!("{path}: {link} is missing: correct the link"));
            }
        }
    }
    for Source { path, text, .. } in sources() {
        let words = text.split(|c: char| !c.is_alphanumeric() && !"/-.".contains(c));
        for page in words.map(|word| word.trim_end_matches('.')) {
            if page.starts_with("docs/") && page.ends_with(".md") && !top().join(page).exists() {
                findings.push(format!("{path}: {page} is missing: name the present page"));
            }
        }
    }
    none(findings);
}

#[test]
fn vague_wording_stays_rare() {
    none(vague(&all_prose(&sources())));
}

#[test]
fn retired_terms_are_found_unless_quoted_or_released() {
    let places = |findings: Vec<String>| -> Vec<String> {
        let place = |finding: &String| Some(finding.split_once(": ")?.0.to_owned());
        findings.iter().filter_map(place).collect()
    };
    let code = "// A heartbeat, or `beat`.\n// Keepers.\nstruct OrderDesk;\nfn beat_every() {}";
    let source = Source::of("dfs-master/a.rs", code);
    assert_eq!(places(retired_in_names(&source)), ["dfs-master/a.rs:3"]);
    let source = Source::of("shelf.rs", code);
    assert_eq!(
        places(retired_in_names(&source)),
        ["shelf.rs:1", "shelf.rs:3", "shelf.rs:4"]
    );
    assert_eq!(places(retired_in_prose(&comments(&source))), ["shelf.rs:2"]);
    let text = "```\nkeepsake\n```\n`ls\nkeepsake` and a stray `\n\nThe keepsake.";
    assert_eq!(
        places(retired_in_prose(&document("a.md", text))),
        ["a.md:7"]
    );
}

#[test]
fn vague_wording_fails_above_the_allowance() {
    let found = |line: &str, times| vague(&document("a.md", &line.repeat(times)));
    let bad = "What is told to nobody. Whoever asks.\n";
    assert!(found(bad, ALLOWANCE).is_empty());
    let findings = found(bad, ALLOWANCE + 1);
    assert_eq!(findings.len(), VAGUE.len());
    assert!(findings[0].contains("name the component"), "{findings:?}");
    assert!(found("The whole log shows what failed.\n", ALLOWANCE + 1).is_empty());
}
