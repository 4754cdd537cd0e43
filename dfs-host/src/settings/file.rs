//! Parses the TOML settings file into keys with one or more text values.
//!
//! This module checks encoding and syntax. The program's clap struct defines keys and values.

use super::error::{Origin, SettingsError};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::Path,
};
use toml::{Spanned, Value};

/// A longer file is a mistake, such as a device or a log.
const BYTES_MAX: usize = 256 << 10;

/// A key in the form of a flag (`log-format`), with its values and their origin.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) values: Vec<String>,
    pub(super) origin: Origin,
}

impl Setting {
    pub(super) fn error(&self, problem: impl Into<String>) -> SettingsError {
        SettingsError::Setting {
            origin: self.origin.clone(),
            key: self.key.clone(),
            problem: problem.into(),
        }
    }
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    if file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > BYTES_MAX {
        let why = format!("it has more than {} KiB", BYTES_MAX >> 10);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Reads UTF-8, or UTF-16 with a byte order mark. Invalid bytes become replacement characters,
/// which [`parse`] accepts in comments only.
pub(super) fn read(path: &Path) -> Result<String, SettingsError> {
    let bytes = read_bounded(path).map_err(|source| SettingsError::Unreadable {
        path: path.to_owned(),
        source,
    })?;
    Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned())
}

/// Reads a text file as people save it: with any line endings, and perhaps a byte order mark.
pub fn read_text(path: &Path) -> Result<String, SettingsError> {
    Ok(normal_text(&read(path)?))
}

/// All settings of a file with this text, in the order of their lines.
pub(super) fn parse(path: &Path, text: &str) -> Result<Vec<Setting>, SettingsError> {
    let text = normal_text(text);
    let origin = |offset: usize| {
        let breaks = text.bytes().take(offset).filter(|byte| *byte == b'\n');
        Origin::File(path.to_owned(), breaks.count() + 1)
    };
    let table = toml::from_str::<BTreeMap<Spanned<String>, Value>>(&text);
    let table = table.map_err(|source| {
        let at = source.span().map_or(0, |span| span.start);
        let start = text.get(..at).and_then(|before| before.rfind('\n'));
        let mut line = text[start.map_or(0, |end| end + 1)..]
            .chars()
            .take_while(|next| !"#\n".contains(*next));
        let (origin, source) = (origin(at), Box::new(source));
        match line.any(|next| next == char::REPLACEMENT_CHARACTER) {
            true => SettingsError::Encoding(origin),
            false => SettingsError::Syntax { origin, source },
        }
    })?;
    let mut entries: Vec<_> = table.into_iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut settings: Vec<Setting> = Vec::new();
    for (key, value) in entries {
        let mut setting = Setting {
            key: normal_key(key.get_ref()),
            values: Vec::new(),
            origin: origin(key.span().start),
        };
        let nested = "settings have no sections; write a plain value or a list of plain values";
        setting.values = values(value).ok_or_else(|| setting.error(nested))?;
        if setting
            .values
            .iter()
            .any(|value| value.contains(char::REPLACEMENT_CHARACTER))
        {
            return Err(setting.error("the value has an unknown encoding; save the file as UTF-8"));
        }
        if let Some(first) = settings.iter().find(|first| first.key == setting.key) {
            return Err(setting.error(format!("already set at {}; remove one line", first.origin)));
        }
        settings.push(setting);
    }
    Ok(settings)
}

/// Removes the byte order mark and unifies line endings.
pub(super) fn normal_text(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}');
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Spells a key like its flag.
pub(super) fn normal_key(key: &str) -> String {
    key.trim().to_lowercase().replace('_', "-")
}

fn values(value: Value) -> Option<Vec<String>> {
    match value {
        Value::Array(values) => values.into_iter().map(scalar).collect(),
        value => Some(vec![scalar(value)?]),
    }
}

fn scalar(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(truth) => Some(truth.to_string()),
        Value::Datetime(moment) => Some(moment.to_string()),
        Value::Array(_) | Value::Table(_) => None,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_endless_file_is_refused() {
        let error = super::read("/dev/zero".as_ref()).unwrap_err();
        assert!(error.to_string().contains("more than 256 KiB"), "{error}");
    }
}
