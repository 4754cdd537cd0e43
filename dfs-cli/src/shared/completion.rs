//! Each shell's script, the words of its unfinished command line, and the form of its candidates. Nothing in
//! the line is evaluated.

use crate::args::{Candidates, Shell};
use clap_complete::CompletionCandidate;
use std::{env, path::PathBuf};

/// The script that enables completion.
pub(crate) fn script(shell: Shell) -> &'static str {
    match shell {
        Shell::Bash => include_str!("../../completions/dfs.bash"),
        Shell::Zsh => include_str!("../../completions/dfs.zsh"),
        Shell::Fish => include_str!("../../completions/dfs.fish"),
    }
}

/// Formats a candidate for the word `current`. Names with control characters are not offered.
pub(crate) fn line(
    args: &Candidates,
    current: &str,
    found: &CompletionCandidate,
) -> Option<String> {
    let value = found
        .get_value()
        .to_str()
        .filter(|value| !value.contains(char::is_control))?;
    let help = found
        .get_help()
        .map(|help| help.to_string().replace(char::is_control, " "));
    let (value, separator) = match args.shell {
        Shell::Bash => {
            // bash replaces only the part after a colon, an equals sign or an open quote.
            let head = Words::of(args.line.strip_suffix(&args.tail)?)?;
            return Some(quoted(value.strip_prefix(&head.current)?, head.quote));
        }
        Shell::Zsh => {
            let name = value.strip_prefix(split_path(current).0)?;
            (name.replace('\\', r"\\").replace(':', r"\:"), ':')
        }
        Shell::Fish => (value.to_owned(), '\t'),
    };
    Some(match help {
        Some(help) => format!("{value}{separator}{help}"),
        None => value,
    })
}

/// Escapes text for bash, inside the given open quote. A typed `~/` retains its meaning.
fn quoted(text: &str, quote: Option<char>) -> String {
    let is_plain = |c: char| !c.is_ascii() || c.is_alphanumeric() || "/._-+,=:".contains(c);
    let escape = |(at, c)| match (quote, c) {
        (None, '~') if at == 0 && text.starts_with("~/") && text != "~/" => c.to_string(),
        (None, _) if !is_plain(c) => format!("\\{c}"),
        (Some('"'), '"' | '$' | '`' | '\\') => format!("\\{c}"),
        (Some('"'), '!') => r#""\!""#.to_owned(),
        (Some('\''), '\'') => r"'\''".to_owned(),
        _ => c.to_string(),
    };
    text.char_indices().map(escape).collect()
}

/// A command line up to the cursor.
pub(crate) struct Words {
    /// The finished words, without quotes, beginning with the program.
    pub(crate) before: Vec<String>,
    /// The word at the cursor, without quotes; may be empty.
    pub(crate) current: String,
    /// The quotation mark that is open at the cursor.
    pub(crate) quote: Option<char>,
}

impl Words {
    /// Returns `None` if the cursor is in a comment.
    pub(crate) fn of(line: &str) -> Option<Words> {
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
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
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
pub(crate) fn split_path(word: &str) -> (&str, &str) {
    word.split_at(word.rfind('/').map_or(0, |slash| slash + 1))
}

/// Expands a leading `~/`, as the shell will.
pub(crate) fn expand_home(word: &str) -> PathBuf {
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
