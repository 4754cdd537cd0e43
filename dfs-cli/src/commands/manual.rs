//! `dfs manual`: writes the man pages and the completion scripts for a package.

#[cfg(test)]
mod settings_tests;

use crate::{
    args::{self, Example, Line, Shell, examples_of},
    shared::{
        completion,
        failure::{Failure, machine},
    },
};
use clap::{Command, CommandFactory, arg};
use clap_mangen::{
    Man,
    roff::{Roff, bold, roman},
};
use dfs_host::settings::with_variables;
use std::{fs, io, path::Path};

const SCRIPTS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/dfs"),
    (Shell::Zsh, "zsh/vendor-completions/_dfs"),
    (Shell::Fish, "fish/vendor_completions.d/dfs.fish"),
];

/// Runs `dfs manual`.
pub(crate) fn run(args: &args::Manual) -> Result<(), Failure> {
    for (shell, path) in SCRIPTS {
        write(&args.dir.join(path), completion::script(shell).as_bytes())?;
    }
    pages().iter().try_for_each(|page: &Page| {
        let text = page.render().map_err(machine("render a man page"))?;
        write(&args.dir.join(page.path()), &text)
    })
}

fn write(file: &Path, content: &[u8]) -> Result<(), Failure> {
    let created = file.parent().map_or(Ok(()), fs::create_dir_all);
    let written = created.and_then(|()| fs::write(file, content));
    written.map_err(machine(format!("write {}", file.display())))
}

/// The man page of a program or a subcommand.
struct Page {
    /// The definition, already built.
    command: Command,
    section: &'static str,
    /// References like `dfs(1)`.
    related: Vec<String>,
}

impl Page {
    fn name(&self) -> &str {
        self.command
            .get_display_name()
            .unwrap_or(self.command.get_name())
    }

    /// The words that run the command: `dfs minion drain`.
    fn invocation(&self) -> &str {
        self.command
            .get_bin_name()
            .unwrap_or(self.command.get_name())
    }

    /// The name under which other pages cite this one.
    fn reference(&self) -> String {
        format!("{}({})", self.name(), self.section)
    }

    /// The file, relative to a `share` folder.
    fn path(&self) -> String {
        format!("man/man{0}/{1}.{0}", self.section, self.name())
    }

    /// The examples that run this command or one of its subcommands.
    fn examples(&self) -> impl Iterator<Item = &'static Example> {
        examples_of(self.invocation())
    }

    /// The page as roff source.
    fn render(&self) -> io::Result<Vec<u8>> {
        // clap_mangen's own synopsis omits the values of options.
        let usage = self
            .command
            .clone()
            .render_usage()
            .to_string()
            .replace("Usage: ", "");
        let man = Man::new(self.command.clone().override_usage(usage))
            .title(self.name().to_uppercase())
            .section(self.section)
            // A blank date makes the page reproducible; an empty one would shift the next fields.
            .date(" ")
            .source(concat!("dfs ", env!("CARGO_PKG_VERSION")))
            .manual("dfs manual");
        let mut text = Vec::new();
        man.render_title(&mut text)?;
        // Hyphenation and justification would distort options and paths.
        Roff::new()
            .control("nh", [])
            .control("ad", ["l"])
            .to_writer(&mut text)?;
        man.render_name_section(&mut text)?;
        man.render_synopsis_section(&mut text)?;
        man.render_description_section(&mut text)?;
        man.render_options_section(&mut text)?;
        if self.command.has_subcommands() {
            man.render_subcommands_section(&mut text)?;
        }
        self.appendix().to_writer(&mut text)?;
        Ok(text)
    }

    fn appendix(&self) -> Roff {
        let mut roff = Roff::new();
        if let Some(help) = self.command.get_after_help() {
            notes(&mut roff, help.to_string().trim());
        }
        let visible = self
            .command
            .get_arguments()
            .filter(|arg| !arg.is_hide_set());
        let variables = visible.filter_map(|arg| {
            Some((
                arg.get_env()?.to_str()?,
                format!("The default of --{}.", arg.get_long()?),
            ))
        });
        list(&mut roff, "ENVIRONMENT", variables);
        list(&mut roff, "EXAMPLES", self.examples().copied());
        let mut related = self.related.clone();
        related.retain(|other| *other != self.reference());
        roff.control("SH", ["SEE ALSO"])
            .text([roman(related.join(", "))]);
        roff
    }
}

/// Adds a section of terms with their meanings, unless it would be empty.
fn list<'a>(
    roff: &mut Roff,
    heading: &str,
    items: impl Iterator<Item = (&'a str, impl Into<String>)>,
) {
    for (at, (term, meaning)) in items.enumerate() {
        if at == 0 {
            roff.control("SH", [heading]);
        }
        roff.control("TP", [])
            .text([bold(term)])
            .text([roman(meaning)]);
    }
}

/// Converts the end of `--help`. A label of one or two words starts a section, and indented lines
/// retain their layout.
fn notes(roff: &mut Roff, help: &str) {
    for (at, line) in help.lines().filter(|line| !line.is_empty()).enumerate() {
        let label = line
            .strip_suffix(':')
            .filter(|label| label.split(' ').count() <= 2);
        match (label, line.strip_prefix("  ")) {
            (Some("Exit codes"), _) => roff.control("SH", ["EXIT STATUS"]),
            (Some(label), _) => roff.control("SH", [&*label.to_uppercase()]),
            (None, Some(row)) => roff.control("nf", []).text([roman(row)]).control("fi", []),
            (None, None) if at == 0 => roff.control("SH", ["NOTES"]).text([roman(line)]),
            (None, None) => roff.control("PP", []).text([roman(line)]),
        };
    }
}

const PROGRAMS: [&str; 5] = [
    "dfs(1)",
    "dfs-master(8)",
    "dfs-minion(8)",
    "dfs-fuse(8)",
    "mount.dfs(8)",
];

const DAEMON_NOTES: &str = "\
Signals:
  SIGTERM, SIGINT  stop cleanly
  SIGHUP           reopen the log file
Exit codes:
  0  stopped on request
  1  failed; the log says why
  2  the settings are wrong";

const MOUNT_NOTES: &str = "\
Files:
  /etc/fstab, with a line like this:
  10.0.0.1:7400  /mnt/dfs  dfs  _netdev,nofail  0 0";

/// All pages: one for each program and each visible subcommand.
fn pages() -> Vec<Page> {
    let mut pages = family(&built(Line::command()), "1", &[]);
    pages[0].related = PROGRAMS.map(str::to_owned).into();
    for (command, file) in [
        (dfs_master::config::Settings::command(), "master"),
        (dfs_minion::settings::Settings::command(), "minion"),
        (dfs_fuse::Settings::command(), "mount"),
    ] {
        let own = command.get_after_help().cloned().unwrap_or_default();
        let notes = format!(
            "{own}\nFiles:\n  /etc/dfs/{file}.toml  the settings of the systemd unit\n{DAEMON_NOTES}"
        );
        pages.extend(family(
            &built(with_variables(command).after_help(notes)),
            "8",
            &PROGRAMS,
        ));
    }
    for command in built(dfs_master::recover::Line::command()).get_subcommands() {
        pages.extend(family(command, "8", &["dfs-master(8)", "dfs-backup(1)"]));
    }
    let related = ["dfs-mount(1)", "dfs-fuse(8)", "fstab(5)", "mount(8)"];
    pages.extend(family(&built(mount_script()), "8", &related));
    // `man dfs-minion` finds the subcommand before the daemon.
    if let Some(page) = pages
        .iter_mut()
        .find(|page| page.reference() == "dfs-minion(1)")
    {
        page.related.push("dfs-minion(8)".to_owned());
    }
    pages
}

fn built(command: Command) -> Command {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    command
}

/// The page of a command, then those of its subcommands.
fn family(command: &Command, section: &'static str, related: &[&str]) -> Vec<Page> {
    let page = Page {
        command: command.clone(),
        section,
        related: related.iter().copied().map(str::to_owned).collect(),
    };
    let reference = page.reference();
    let above = [related, &[&reference]].concat();
    let visible = command
        .get_subcommands()
        .filter(|below| !below.is_hide_set());
    [page]
        .into_iter()
        .chain(visible.flat_map(|below| family(below, section, &above)))
        .collect()
}

/// Describes packaging/mount.dfs, which is a shell script.
fn mount_script() -> Command {
    Command::new("mount.dfs")
        .about("Mount a dfs file system for mount(8) and /etc/fstab")
        .long_about(
            "mount(8) runs this program for the types dfs and fuse.dfs. It returns when the mount \
             is ready. Without a terminal, as at boot, it waits 80 s for a master.\n\n\
             The mount ignores set-user-id bits and devices unless it has the options suid and dev. \
             It does not read /etc/dfs/mount.toml, but takes those settings as options.\n\n\
             umount(8) runs umount.fuse.dfs, which waits until the mount has sent its changes. \
             At shutdown, it also waits for the mount's users.",
        )
        .override_usage("mount.dfs MASTER DIR [-o OPTIONS] [-rwvf]")
        .disable_help_flag(true)
        .after_help(MOUNT_NOTES)
        .args([
            arg!(<MASTER> "Addresses of the masters, separated by commas"),
            arg!(<DIR> "The mount point"),
            arg!(options: -o <OPTIONS> "The mount options of dfs-fuse(8), or remount"),
            arg!(read_only: -r "Mount read-only"),
            arg!(writable: -w "Mount for reading and writing"),
            arg!(verbose: -v "Print the command that mounts"),
            arg!(fake: -f "Do not mount"),
        ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::EXAMPLES;

    #[test]
    fn every_example_is_a_valid_command() {
        let pages = pages();
        for (example, _) in EXAMPLES {
            let shows = |page: &&Page| page.examples().any(|(line, _)| line == example);
            let page = pages.iter().rfind(shows).expect(example);
            let (_, rest) = example.split_once(page.invocation()).unwrap();
            let words = rest.split('>').next().unwrap().split_whitespace();
            let parsed = page
                .command
                .clone()
                .try_get_matches_from(["dfs"].into_iter().chain(words));
            assert!(parsed.is_ok(), "{example}: {parsed:?}");
        }
    }
}
