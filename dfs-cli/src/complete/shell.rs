//! Each shell's script, and the form in which that script expects candidates.

use super::words::{Words, split_path};
use crate::args::{Candidates, Shell};
use clap_complete::CompletionCandidate;

/// The script that enables completion.
pub(crate) fn script(shell: Shell) -> &'static str {
    match shell {
        Shell::Bash => include_str!("dfs.bash"),
        Shell::Zsh => include_str!("dfs.zsh"),
        Shell::Fish => include_str!("dfs.fish"),
    }
}

/// Formats a candidate for the word `current`. Names with control characters are not offered.
pub(super) fn line(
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
