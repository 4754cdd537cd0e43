//! Lists the commands of `dfs --help` under headings, which clap offers only for options.

use clap::{Command, builder::StyledStr};
use std::fmt::Write;

/// Each heading with its commands. Every visible command is in exactly one group.
const GROUPS: [(&str, &[&str]); 9] = [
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
            "kubernetes",
        ],
    ),
    (
        "Inspect",
        &["status", "events", "top", "why", "ls", "stat", "locate"],
    ),
    (
        "Undo",
        &["undo", "history", "diff", "clone", "snapshot", "forget"],
    ),
    ("Manage space", &["quota", "policy", "cold"]),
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

/// Replaces the flat list in the help of `dfs`. Parsing, man pages and completion do not change.
pub(super) fn grouped(dfs: Command) -> Command {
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
    use crate::args::Line;
    use clap::CommandFactory;

    #[test]
    fn the_help_lists_each_visible_command_once_below_a_heading() {
        let help = grouped(Line::command()).render_help().to_string();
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
