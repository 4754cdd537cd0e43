//! Formats tables and names for a terminal.

use crate::failure::{Failure, machine};
use std::{
    ffi::OsStr,
    fmt::{Display, Write},
    io,
    os::unix::ffi::OsStrExt,
};

pub(crate) use dfs_host::report::{count, moment, span, thousands};

/// Prints text or indented JSON, and ends the line.
pub(crate) fn print(out: &mut dyn io::Write, shown: impl Display) -> Result<(), Failure> {
    writeln!(out, "{shown:#}").map_err(machine("print"))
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
        debug_assert_eq!(cells.len(), self.headings.len());
        self.lines.push(cells);
    }

    pub(crate) fn render(&self) -> String {
        let headings = self.headings.iter().map(|h| (*h).to_owned()).collect();
        let all: Vec<&Vec<String>> = std::iter::once(&headings).chain(&self.lines).collect();
        let columns = 0..self.headings.len();
        let widths: Vec<usize> = columns
            .map(|i| all.iter().map(|line| width(&line[i])).max().unwrap_or(0))
            .collect();
        let mut out = String::new();
        for line in &all {
            let mut text = String::new();
            for (i, (cell, wide)) in line.iter().zip(&widths).enumerate() {
                let fill = " ".repeat(wide - width(cell));
                let last = i + 1 == line.len();
                let numbers = !last
                    && self
                        .lines
                        .iter()
                        .all(|l| l[i].starts_with(|c: char| c.is_ascii_digit()));
                let (left, right) = match numbers {
                    true => (fill.as_str(), ""),
                    false => ("", fill.as_str()),
                };
                write!(text, "{left}{cell}{right}  ").expect("writes to a String succeed");
            }
            out.push_str(text.trim_end());
            out.push('\n');
        }
        out
    }
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Escapes a name where needed to print it on one line.
pub(crate) fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Quotes a word where needed, so that a shell reads it back and a terminal only displays it.
pub(crate) fn shell_word(word: impl AsRef<OsStr>) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-:+@%,".contains(letter);
    match word.as_ref().to_str() {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) if !text.contains(char::is_control) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => format!("$'{}'", word.as_ref().as_bytes().escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_they_need() {
        let mut table = Table::new(&["NAME", "SIZE", "ON"]);
        table.line(vec!["a".into(), "5 B".into(), "1, 2".into()]);
        table.line(vec!["longer".into(), "12 MiB".into(), "3".into()]);
        assert_eq!(
            table.render(),
            "NAME      SIZE  ON\na          5 B  1, 2\nlonger  12 MiB  3\n"
        );
    }
}
