//! Splits an unfinished command line into words. Nothing in the line is evaluated.

use std::{env, path::PathBuf};

/// A command line up to the cursor.
pub(super) struct Words {
    /// The finished words, without quotes, beginning with the program.
    pub(super) before: Vec<String>,
    /// The word at the cursor, without quotes; may be empty.
    pub(super) current: String,
    /// The quotation mark that is open at the cursor.
    pub(super) quote: Option<char>,
}

impl Words {
    /// Returns `None` if the cursor is in a comment.
    pub(super) fn of(line: &str) -> Option<Words> {
        // NUL marks the cursor, so that an empty last word survives.
        [None, Some('\''), Some('"')].into_iter().find_map(|quote| {
            let closed: String = line.chars().chain(['\0']).chain(quote).collect();
            let mut words = shlex::split(&closed)?;
            let current = words.pop()?.strip_suffix('\0')?.to_owned();
            let is_assignment = |word: &String| word.contains('=');
            let before = words.into_iter().skip_while(is_assignment).collect();
            Some(Words {
                before,
                current,
                quote,
            })
        })
    }

    /// The value of a finished option, written as `--name VALUE` or `--name=VALUE`.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.before
            .iter()
            .enumerate()
            .find_map(|(at, word)| match word.strip_prefix(name)? {
                "" => self.before.get(at + 1).map(String::as_str),
                rest => rest.strip_prefix('='),
            })
    }
}

/// Splits a word after its last slash.
pub(super) fn split_path(word: &str) -> (&str, &str) {
    word.split_at(word.rfind('/').map_or(0, |slash| slash + 1))
}

/// Expands a leading `~/`, as the shell will.
pub(super) fn expand_home(word: &str) -> PathBuf {
    match (word.strip_prefix("~/"), env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => PathBuf::from(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_word_may_be_empty_or_in_open_quotes() {
        for (typed, current, quote) in [
            ("", "", None),
            (r"a\ b", "a b", None),
            ("'a b", "a b", Some('\'')),
            ("\"it's", "it's", Some('"')),
        ] {
            let words = Words::of(&format!("A=1 dfs ls --master=a:1 {typed}")).unwrap();
            assert_eq!((&*words.current, words.quote), (current, quote));
            assert_eq!(
                (&*words.before[0], words.option("--master")),
                ("dfs", Some("a:1"))
            );
        }
        assert!(Words::of("dfs ls # a").is_none());
    }
}
