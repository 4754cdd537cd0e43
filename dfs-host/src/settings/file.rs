//! Parses the TOML settings file, and changes single keys without touching its other lines and comments.
//!
//! This module checks encoding and syntax. The program's clap struct defines keys and values.

use super::error::{Origin, SettingsError};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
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
fn normal_text(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}');
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Spells a key like its flag.
fn normal_key(key: &str) -> String {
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

/// A settings file in memory. Its text is always valid.
#[derive(Clone, Debug)]
pub struct SettingsFile {
    path: PathBuf,
    text: String,
    changed: bool,
}

impl SettingsFile {
    /// Reads a file. A missing file has no settings.
    pub fn open(path: &Path) -> Result<SettingsFile, SettingsError> {
        let text = match path.try_exists() {
            Ok(false) => String::new(),
            _ => normal_text(&read(path)?),
        };
        parse(path, &text)?;
        Ok(SettingsFile {
            path: path.to_owned(),
            text,
            changed: false,
        })
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether [`SettingsFile::set`] has changed a value since the file was opened.
    pub fn is_changed(&self) -> bool {
        self.changed
    }

    /// The trimmed value of a key. Commas separate the items of a list.
    pub fn get(&self, key: &str) -> Option<String> {
        let settings = parse(&self.path, &self.text).expect("the text is valid");
        let setting = settings.into_iter().find(|setting| setting.key == key)?;
        Some(setting.values.join(",").trim().to_owned())
    }

    /// The trimmed items of a list; empty if the key is absent.
    pub fn list(&self, key: &str) -> Vec<String> {
        let value = self.get(key).unwrap_or_default();
        let items = value.split(',').map(|item| item.trim().to_owned());
        items.filter(|item| !item.is_empty()).collect()
    }

    /// Replaces a key's value, or appends the key.
    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        let (before, value) = (
            self.get(key).map(|_| self.list(key)),
            value.into().to_string(),
        );
        let table: BTreeMap<String, Spanned<Value>> =
            toml::from_str(&self.text).expect("the text is valid");
        match table.iter().find(|(name, _)| normal_key(name) == key) {
            Some((_, old)) => self.text.replace_range(old.span(), &value),
            None => {
                let lines = format!("{}\n\n{key} = {value}\n", self.text.trim_end());
                lines.trim_start().clone_into(&mut self.text);
            }
        }
        self.changed |= Some(self.list(key)) != before;
    }

    /// Writes a changed or missing file atomically, as UTF-8. Mode, owner and symbolic links stay.
    pub fn save(&self) -> io::Result<()> {
        let old = fs::metadata(&self.path).ok();
        if old.is_some() && !self.changed {
            return Ok(());
        }
        let path = fs::canonicalize(&self.path).or_else(|_| std::path::absolute(&self.path))?;
        let folder = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
        fs::create_dir_all(folder)?;
        dfs_trust::replace_file(&path, &self.text, |file| {
            if let Some(old) = &old {
                fchown(file, Some(old.uid()), Some(old.gid()))?;
            }
            let mode = old.map_or(0o644, |old| old.mode());
            file.set_permissions(fs::Permissions::from_mode(mode))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        let error = read("/dev/zero".as_ref()).unwrap_err();
        assert!(error.to_string().contains("more than 256 KiB"), "{error}");
    }

    #[test]
    fn an_edit_preserves_other_lines_and_cannot_add_a_key() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("minion.toml");
        let typed = "\u{feff}# ours\r\nMaster = [\r\n \" a:1 \",\r\n] # old\r\nrack = 'r'";
        fs::write(&path, typed).unwrap();
        let mut file = SettingsFile::open(&path).unwrap();
        file.set("master", vec!["a:1"]);
        assert!(!file.is_changed());
        file.set("master", vec!["b:2"]);
        file.set("host", "x\"\nlog = \"off");
        file.save().unwrap();
        let saved = fs::read_to_string(&path).unwrap();
        assert!(saved.starts_with("# ours\nMaster = [\"b:2\"] # old\nrack = 'r'\n"));
        let file = SettingsFile::open(&path).unwrap();
        assert_eq!(file.get("host").unwrap(), "x\"\nlog = \"off");
        assert_eq!(file.get("log"), None);
    }
}
