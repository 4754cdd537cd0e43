//! Formats tables for a terminal.

use super::failure::{Failure, machine};
use console::{Alignment, measure_text_width, pad_str};
use std::{fmt::Display, io};

pub(crate) use dfs_host::report::{count, printable, shell_word, span, thousands};

/// Prints text or indented JSON, and ends the line.
pub(crate) fn print(out: &mut dyn io::Write, shown: impl Display) -> Result<(), Failure> {
    writeln!(out, "{shown:#}").map_err(machine("print"))
}

/// A name for JSON, which has its own escapes. Only a name that is no UTF-8, or that could pass for
/// such a one, is escaped before. A result is thus escaped exactly if it has one of `\x80` to `\xff`.
pub(crate) fn verbatim(bytes: &[u8]) -> String {
    let is_escape = |part: &[u8]| {
        matches!(
            part,
            [
                b'\\',
                b'x',
                b'8' | b'9' | b'a'..=b'f',
                b'0'..=b'9' | b'a'..=b'f',
            ]
        )
    };
    match std::str::from_utf8(bytes) {
        Ok(text) if !bytes.windows(4).any(is_escape) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// A user's name on this machine, or else the number.
pub(crate) fn user_name(uid: impl Into<u64>) -> String {
    let uid = uid.into();
    let find = |uid: u32| nix::unistd::User::from_uid(uid.into()).ok()?;
    let user = u32::try_from(uid).ok().and_then(find);
    user.map_or_else(|| uid.to_string(), |user| user.name)
}

/// `ann (rm)`.
pub(crate) fn user_and_program(uid: u32, program: &str) -> String {
    printable(format!("{} ({program})", user_name(uid)).as_bytes())
}

/// A text table whose columns fit their contents. Numeric columns are right-aligned, except the
/// last.
pub(crate) struct Table {
    headings: Vec<&'static str>,
    lines: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(headings: &[&'static str]) -> Table {
        Table {
            headings: headings.to_vec(),
            lines: Vec::new(),
        }
    }

    /// Appends a row, which must have one cell per heading.
    pub(crate) fn line(&mut self, cells: Vec<String>) {
        assert_eq!(cells.len(), self.headings.len());
        self.lines.push(cells);
    }

    pub(crate) fn render(&self) -> String {
        let headings = self.headings.iter().map(|h| (*h).to_owned()).collect();
        let all: Vec<&Vec<String>> = std::iter::once(&headings).chain(&self.lines).collect();
        let layout = |column: usize| {
            let width = all
                .iter()
                .map(|line| measure_text_width(&line[column]))
                .max();
            let is_number =
                |line: &Vec<String>| line[column].starts_with(|c: char| c.is_ascii_digit());
            match column + 1 < self.headings.len() && self.lines.iter().all(is_number) {
                true => (width.unwrap_or(0), Alignment::Right),
                false => (width.unwrap_or(0), Alignment::Left),
            }
        };
        let columns = Vec::from_iter((0..self.headings.len()).map(layout));
        let render = |line: &&Vec<String>| {
            let cells = line.iter().zip(&columns);
            let cells = cells.map(|(cell, (width, side))| pad_str(cell, *width, *side, None));
            format!("{}\n", Vec::from_iter(cells).join("  ").trim_end())
        };
        all.iter().map(render).collect()
    }
}

/// Renders rows of any texts below headings, without a last line break.
pub(crate) fn table<const N: usize>(
    headings: [&'static str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new(&headings);
    rows.for_each(|cells| table.line(cells.map(|cell| printable(cell.as_bytes())).into()));
    table.render().trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_they_need() {
        let mut table = Table::new(&["NAME", "SIZE", "ON"]);
        table.line(vec!["字".into(), "5 B".into(), "1, 2".into()]);
        table.line(vec!["longer".into(), "12 MiB".into(), "3".into()]);
        assert_eq!(
            table.render(),
            "NAME      SIZE  ON\n字         5 B  1, 2\nlonger  12 MiB  3\n"
        );
    }

    #[test]
    fn different_names_differ_in_json() {
        assert_eq!(verbatim(b"\xff"), r"\xff");
        assert_eq!(verbatim(br"\xff"), r"\\xff");
        assert_eq!(verbatim(br"\\xff"), r"\\\\xff");
        assert_eq!(verbatim(br"a\x2db.mount"), r"a\x2db.mount");
    }
}
