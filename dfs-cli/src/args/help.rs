//! Completes `--help`: headings for the commands, examples, and the global options at the end.

use super::examples::examples_of;
use clap::{Arg, Command, builder::StyledStr};
use std::fmt::Write;

/// Each heading with its commands. Every visible command is in exactly one group.
const GROUPS: [(&str, &[&str]); 10] = [
    ("Start a cluster", &["up", "down", "init", "join"]),
    ("Maintain", &["machine", "disk", "master", "minion"]),
    (
        "Mount",
        &[
            "mount",
            "umount",
            "mounts",
            "reload",
            "sync",
            "conflicts",
            "volumes",
            "kubernetes",
        ],
    ),
    ("Work without a mount", &["put", "get", "cat", "rm"]),
    (
        "Inspect",
        &[
            "status", "events", "top", "console", "why", "ls", "stat", "locate",
        ],
    ),
    (
        "Undo",
        &["undo", "history", "diff", "clone", "snapshot", "forget"],
    ),
    ("Manage space", &["du", "quota", "policy", "cold"]),
    (
        "Check and recover",
        &["check", "offsite", "backup", "restore"],
    ),
    (
        "Control access",
        &["invite", "identity", "revoke", "audit", "authority"],
    ),
    ("Tools", &["bench", "completions"]),
];

/// Changes the help of `dfs` and of all its commands. Parsing, man pages and completion do not change.
pub(super) fn complete(dfs: Command) -> Command {
    grouped(with_examples(dfs, "dfs"))
}

fn with_examples(command: Command, invocation: &str) -> Command {
    let header = command.get_styles().get_header();
    let mut text = format!("{header}Examples:{header:#}");
    text.extend(
        examples_of(invocation).map(|(line, purpose)| format!("\n  # {purpose}\n  {line}")),
    );
    text.extend(command.get_after_help().map(|notes| format!("\n\n{notes}")));
    command
        .after_help(text)
        .mut_args(global_last)
        .mut_subcommands(|below| {
            let invocation = format!("{invocation} {}", below.get_name());
            with_examples(below, &invocation)
        })
}

fn global_last(arg: Arg) -> Arg {
    let rank = match arg.get_long() {
        Some("master") => 0,
        // The commands about local mounts have timeouts of their own, without a variable.
        Some("timeout") if arg.get_env().is_some() => 1,
        Some("identity") => 2,
        _ => return arg,
    };
    // `--help` has the order 999.
    arg.help_heading("Global options")
        .display_order(1000 + rank)
}

/// Replaces the flat list of commands, because clap offers headings only for options.
fn grouped(dfs: Command) -> Command {
    let mut template = StyledStr::new();
    write_template(&dfs, &mut template).expect("a string accepts all text");
    dfs.help_template(template)
}

fn write_template(dfs: &Command, out: &mut StyledStr) -> std::fmt::Result {
    let styles = dfs.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    writeln!(out, "{{about}}\n\n{{usage-heading}} {{usage}}\n")?;
    for (heading, names) in GROUPS {
        writeln!(out, "{header}{heading}:{header:#}")?;
        for name in names {
            let about = dfs.find_subcommand(name).and_then(Command::get_about);
            let about = about.expect("a listed command exists and has a summary");
            writeln!(out, "  {literal}{name:width$}{literal:#}  {about}")?;
        }
        writeln!(out)?;
    }
    writeln!(out, "`dfs help COMMAND` describes one command.\n")?;
    write!(out, "{header}Options:{header:#}\n{{options}}{{after-help}}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Line, parse::parse};
    use clap::CommandFactory;

    fn help_of(invocation: &str) -> String {
        let words = invocation.split(' ').chain(["--help"]).map(Into::into);
        parse(words.collect()).unwrap_err().to_string()
    }

    /// Each visible command and subcommand, with the words that run it.
    fn visible(command: &Command, invocation: String) -> Vec<(String, Command)> {
        let mut all = Vec::new();
        for below in command.get_subcommands().filter(|one| !one.is_hide_set()) {
            all.extend(visible(below, format!("{invocation} {}", below.get_name())));
        }
        all.push((invocation, command.clone()));
        all
    }

    #[test]
    fn every_help_has_examples_that_parse() {
        for (invocation, _) in visible(&Line::command(), "dfs".to_owned()) {
            let help = help_of(&invocation);
            let (_, examples) = help.split_once("\nExamples:\n").expect(&help);
            let lines = examples.lines().take_while(|line| !line.is_empty());
            let lines = Vec::from_iter(lines.filter(|line| !line.starts_with("  # ")));
            assert!(!lines.is_empty(), "`{invocation}` has no example");
            for line in lines {
                let line = line.trim().trim_start_matches("sudo ");
                assert!(line.starts_with(&invocation), "{invocation}: {line}");
                let words = shlex::split(line.split(" > ").next().unwrap()).unwrap();
                let parsed = parse(words.into_iter().map(Into::into).collect());
                assert!(parsed.is_ok(), "{line}: {parsed:?}");
            }
        }
    }

    #[test]
    fn global_options_come_last() {
        let help = help_of("dfs quota set");
        let parts = [
            "--inodes <",
            "--help",
            "--master <",
            "--timeout <",
            "--identity <",
        ];
        assert!(
            parts.map(|part| help.rfind(part).expect(part)).is_sorted(),
            "{help}"
        );
    }

    #[test]
    fn every_listing_has_json() {
        for (invocation, command) in visible(&Line::command(), "dfs".to_owned()) {
            let about = command.get_about().unwrap().to_string();
            let is_listing = ["List ", "Show "]
                .iter()
                .any(|verb| about.starts_with(verb));
            let has_json = command
                .get_arguments()
                .any(|arg| arg.get_long() == Some("json"));
            assert!(
                !is_listing || has_json || command.is_subcommand_required_set(),
                "{invocation}"
            );
        }
    }

    #[test]
    fn the_help_lists_each_visible_command_once_below_a_heading() {
        let help = help_of("dfs");
        for command in Line::command().get_subcommands() {
            let row = format!("\n  {} ", command.get_name());
            let expected = usize::from(!command.is_hide_set());
            assert_eq!(help.matches(&row).count(), expected, "{row}: {help}");
        }
        for part in ["\n\nUndo:\n  undo ", "--identity", "\n\nExit codes:"] {
            assert!(help.contains(part), "{part}: {help}");
        }
    }
}
