//! Parses a command line. A group without a subcommand lists, and a mistake gets a hint.

use super::{Line, help, synonyms};
use clap::{
    Command, CommandFactory, Error, FromArgMatches,
    error::{ContextKind, ContextValue},
};
use std::ffi::OsString;

/// A bare group runs the first of these subcommands that it has. None of them changes anything.
const DEFAULTS: [&str; 3] = ["list", "show", "status"];

const RESTORE_HINT: &str =
    "`dfs undo PATH` brings back removed files; `dfs restore` recreates a master from its backup";

impl Line {
    /// Parses this process's arguments. Exits after printing the help or a mistake.
    pub(crate) fn read() -> Line {
        parse(Vec::from_iter(std::env::args_os())).unwrap_or_else(|error| error.exit())
    }
}

/// Parses words that begin with the program's name. A request for help is an error too.
pub(super) fn parse(mut words: Vec<OsString>) -> Result<Line, Error> {
    let mut error = match strictly(&words) {
        Err(error) if error.use_stderr() => error,
        parsed => return parsed,
    };
    let (dfs, at) = (Line::command(), command_position(&words));
    let command = words.get(at).and_then(|word| dfs.find_subcommand(word));
    let rest = words.get(at + 1..).unwrap_or_default();
    if let Some(default) = command.and_then(|group| default_of(group, rest)) {
        words.insert(at + 1, default.into());
        return strictly(&words);
    }
    let is_data = |word: &OsString| word.as_encoded_bytes().starts_with(b"--data");
    let hint = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) => synonyms::hint(command, word),
        _ => command
            .filter(|command| command.get_name() == "restore" && !rest.iter().any(is_data))
            .map(|_| RESTORE_HINT.to_owned()),
    };
    if let Some(hint) = hint {
        // clap suggests by spelling, which leads from `stop` to `restore`.
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![hint.into()]),
        );
    }
    Err(error)
}

fn strictly(words: &[OsString]) -> Result<Line, Error> {
    let mut dfs = help::complete(Line::command());
    let matches = dfs.try_get_matches_from_mut(words)?;
    Line::from_arg_matches(&matches).map_err(|error| error.format(&mut dfs))
}

/// The index of the command's name. Only `--identity` may precede it.
fn command_position(words: &[OsString]) -> usize {
    match words.get(1).map(|word| word.as_encoded_bytes()) {
        Some(b"--identity") => 3,
        Some(word) if word.starts_with(b"--identity=") => 2,
        _ => 1,
    }
}

/// The subcommand to insert if only options follow a group's name.
fn default_of(group: &Command, rest: &[OsString]) -> Option<&'static str> {
    let is_option = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    let is_bare = rest.first().is_none_or(is_option)
        && rest
            .iter()
            .all(|word| group.find_subcommand(word).is_none());
    let mut defaults = DEFAULTS.into_iter();
    defaults.find(|name| is_bare && group.find_subcommand(name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(line: &str) -> Result<Line, Error> {
        parse(line.split(' ').map(OsString::from).collect())
    }

    #[test]
    fn a_bare_group_lists() {
        for (bare, whole) in [
            ("dfs snapshot", "dfs snapshot list"),
            (
                "dfs quota --json --master m:1",
                "dfs quota list --json --master m:1",
            ),
            (
                "dfs --identity none machine",
                "dfs --identity none machine list",
            ),
            ("dfs cold", "dfs cold show"),
            ("dfs authority", "dfs authority status"),
        ] {
            let [bare, whole] = [bare, whole].map(|line| format!("{:?}", typed(line).unwrap()));
            assert_eq!(bare, whole);
        }
        assert!(typed("dfs disk --master m:1 add").is_err());
    }

    #[test]
    fn a_word_of_another_tool_fails_with_a_hint() {
        for (line, hint) in [
            ("dfs stop", "`dfs down`"),
            ("dfs help stop", "`dfs down`"),
            ("dfs --identity=none start", "`dfs up`"),
            ("dfs version", "`dfs --version`"),
            ("dfs fsck -y", "`dfs check`"),
            ("dfs snapshot delete old", "`dfs snapshot remove`"),
            ("dfs snapshot rm old", "`dfs snapshot remove`"),
            ("dfs snapshot ls", "`dfs snapshot list`"),
            ("dfs quota ls", "`dfs quota list`"),
            ("dfs quota get /a", "`dfs quota show`"),
            ("dfs cold ls", "`dfs cold show`"),
            ("dfs machine rm a", "`dfs machine retire`"),
            ("dfs restore linux", "`dfs undo PATH`"),
            ("dfs restore linux --at 13:20", "`dfs undo PATH`"),
        ] {
            let error = typed(line).unwrap_err();
            let said = error.to_string();
            assert!(
                said.contains(hint) && !said.contains("similar sub"),
                "{line}: {said}"
            );
            assert_eq!(error.exit_code(), 2, "{line}");
        }
        assert!(
            typed("dfs statsu")
                .unwrap_err()
                .to_string()
                .contains("'status'")
        );
        assert!(
            !typed("dfs restore --data d")
                .unwrap_err()
                .to_string()
                .contains("undo")
        );
    }
}
