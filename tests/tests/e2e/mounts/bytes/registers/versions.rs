//! Generates and verifies register files, in which every page identifies its version.
//!
//! This makes stale, torn and foreign pages detectable.

use dfs_tests::{pattern, registers::Value};

/// The kernel's page size.
pub(super) const PAGE: usize = 4096;

/// The value of a page beyond the end of the file.
pub(super) const ABSENT: Value = 0;

/// A file, and how it is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Register {
    /// The file's path in the mount.
    pub(super) name: &'static str,
    pub(super) bytes: usize,
    /// Whether the file is replaced by rename rather than written in place.
    pub(super) replaced: bool,
}

pub(super) const IN_PLACE: &[Register] = &[
    Register {
        name: "small/file",
        bytes: 100,
        replaced: false,
    },
    Register {
        name: "large/file",
        bytes: 20_000,
        replaced: false,
    },
];

pub(super) const REPLACED: &[Register] = &[
    Register {
        name: "small-replaced/file",
        bytes: 100,
        replaced: true,
    },
    Register {
        name: "large-replaced/file",
        bytes: 20_000,
        replaced: true,
    },
];

pub(super) const ALL: &[Register] = &[IN_PLACE[0], IN_PLACE[1], REPLACED[0], REPLACED[1]];

/// Also files in the root, and one whose transfer takes seconds. Of two mounts, the second replaces
/// the root's file, so the first must notice each new name.
pub(super) const FOR_SLOW_LINKS: &[Register] = &[
    Register {
        name: "root-small",
        ..IN_PLACE[0]
    },
    Register {
        name: "root-replaced",
        ..REPLACED[1]
    },
    Register {
        name: "root-large",
        ..IN_PLACE[1]
    },
    Register {
        name: "huge/file",
        bytes: 600_000,
        replaced: false,
    },
    IN_PLACE[0],
    IN_PLACE[1],
    REPLACED[0],
    REPLACED[1],
];

/// Returns a version's content. Each page starts with the value, and the rest is derived from it.
pub(super) fn content(value: Value, bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    for (at, page) in (0..).zip(content.chunks_mut(PAGE)) {
        fill(value, at, page);
    }
    content
}

fn fill(value: Value, at: usize, page: &mut [u8]) {
    pattern::fill(pattern::mix(value), (at * PAGE) as u64, page);
    page[..8].copy_from_slice(&value.to_le_bytes());
}

/// Returns the value of each page read, or a description of the first invalid page.
pub(super) fn values(found: &[u8], register: Register) -> Result<Vec<Value>, String> {
    let mut values = vec![ABSENT; register.bytes.div_ceil(PAGE)];
    for (at, page) in found.chunks(PAGE).enumerate() {
        let head = page
            .first_chunk::<8>()
            .map(|head| Value::from_le_bytes(*head));
        let Some(value) = head else {
            return Err(format!("page {at} has {} bytes", page.len()));
        };
        let wanted = &mut [0; PAGE][..PAGE.min(register.bytes - at * PAGE)];
        fill(value, at, wanted);
        let wanted = &*wanted;
        if page != wanted {
            let differs = page.iter().zip(wanted).position(|(a, b)| a != b);
            let first = differs.unwrap_or(page.len().min(wanted.len()));
            let rest = &page[first..];
            let zeros = rest.iter().take_while(|byte| **byte == 0).count();
            return Err(format!(
                "page {at} begins as version {value:x}, and from byte {first} of {} on it is something \
                 else ({zeros} zeros)",
                page.len()
            ));
        }
        values[at] = value;
    }
    Ok(values)
}

/// Whether each page is one version, or a mix of two of which one is in `begun`. The kernel can
/// copy a write into a page while it copies that page to a reader.
pub(super) fn is_mixed(found: &[u8], register: Register, begun: &[Value], all: &[Value]) -> bool {
    let of = |versions: &[Value]| -> Vec<Vec<u8>> {
        let contents = versions.iter().map(|value| content(*value, register.bytes));
        contents.collect()
    };
    let (begun, all) = (of(begun), of(all));
    let chunks = found.chunks(PAGE).enumerate();
    found.len() == register.bytes
        && chunks.into_iter().all(|(at, page)| {
            let cut = |whole: &[u8]| whole[at * PAGE..][..page.len()].to_vec();
            begun.iter().any(|new| {
                let mut others = all.iter().chain([new]);
                others.any(|old| is_interleaved(page, &cut(new), &cut(old)))
            }) || all.iter().any(|one| cut(one) == page)
        })
}

/// Describes which version each range of `found` matches, in order.
pub(super) fn parts(found: &[u8], all: &[Value]) -> String {
    let mut parts: Vec<String> = Vec::new();
    let contents = |value: &Value| (*value, content(*value, found.len()));
    let all: Vec<_> = all.iter().map(contents).collect();
    let mut at = 0;
    while at < found.len() {
        let alike = |one: &[u8]| {
            let both = found[at..].iter().zip(&one[at..]);
            both.take_while(|(a, b)| a == b).count()
        };
        let longest = all.iter().map(|(value, one)| (alike(one), *value)).max();
        let (len, value) = longest.unwrap_or((0, ABSENT));
        parts.push(format!("{value:x} from {at}"));
        if len < 8 {
            parts.push("nothing known".to_owned());
            break;
        }
        at += len;
    }
    parts.join(", ")
}

/// Whether each byte comes from one of two versions. The two copies can overtake each other
/// repeatedly.
fn is_interleaved(page: &[u8], one: &[u8], other: &[u8]) -> bool {
    let mut bytes = page.iter().zip(one.iter().zip(other));
    bytes.all(|(found, (one, other))| found == one || found == other)
}

#[test]
fn a_page_read_during_a_write_may_mix_two_versions() {
    let register = IN_PLACE[1];
    let (one, two) = (content(7, register.bytes), content(8, register.bytes));
    let mixed = |cut: usize, begun: &[Value]| {
        is_mixed(
            &[&one[..cut], &two[cut..]].concat(),
            register,
            begun,
            &[7, 8],
        )
    };
    assert!(mixed(5000, &[7]) && mixed(5000, &[8]) && mixed(PAGE, &[]));
    assert!(!mixed(5000, &[]) && !mixed(5000, &[9]));
    let zeros = [&one[..5000], &vec![0; register.bytes - 5000][..]].concat();
    assert!(!is_mixed(&zeros, register, &[7], &[7, 8]));
    assert!(!is_mixed(&one[..5000], register, &[7], &[7, 8]));
}

#[test]
fn versions_are_distinguished_from_torn_pages() {
    let register = IN_PLACE[1];
    let (one, two) = (content(7, register.bytes), content(8, register.bytes));
    assert_eq!(values(&one, register), Ok(vec![7; 5]));
    assert_eq!(values(&[], register), Ok(vec![ABSENT; 5]));
    let by_pages = [&one[..PAGE], &two[PAGE..]].concat();
    assert_eq!(values(&by_pages, register), Ok(vec![7, 8, 8, 8, 8]));
    for mixture in [
        [&one[..100], &two[100..]].concat(),
        [&one[..100], &vec![0; register.bytes - 100][..]].concat(),
        one[..100].to_vec(),
        vec![0; register.bytes],
    ] {
        values(&mixture, register).expect_err("is none of the two");
    }
}
