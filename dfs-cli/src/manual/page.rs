//! Renders one man page: clap_mangen's sections, then notes, variables, examples and references.

use crate::args::{Example, examples_of};
use clap::Command;
use clap_mangen::{
    Man,
    roff::{Roff, bold, roman},
};
use std::io;

/// The man page of a program or a subcommand.
pub(super) struct Page {
    /// The definition, already built.
    pub(super) command: Command,
    pub(super) section: &'static str,
    /// References like `dfs(1)`.
    pub(super) related: Vec<String>,
}

impl Page {
    fn name(&self) -> &str {
        self.command
            .get_display_name()
            .unwrap_or(self.command.get_name())
    }

    /// The words that run the command: `dfs minion drain`.
    pub(super) fn invocation(&self) -> &str {
        self.command
            .get_bin_name()
            .unwrap_or(self.command.get_name())
    }

    /// The name under which other pages cite this one.
    pub(super) fn reference(&self) -> String {
        format!("{}({})", self.name(), self.section)
    }

    /// The file, relative to a `share` folder.
    pub(super) fn path(&self) -> String {
        format!("man/man{0}/{1}.{0}", self.section, self.name())
    }

    /// The examples that run this command or one of its subcommands.
    pub(super) fn examples(&self) -> impl Iterator<Item = &'static Example> {
        examples_of(self.invocation())
    }

    /// The page as roff source.
    pub(super) fn render(&self) -> io::Result<Vec<u8>> {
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
